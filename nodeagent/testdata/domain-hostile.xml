<domain type="qemu">
  <name>trefoil-51ff7ddf-vm-17</name>
  <uuid>c7271c7a-b4b6-8fd4-a374-108468a73d50</uuid>
  <genid>45146c8f-fb83-8df2-a8ff-9d5dd2dc291c</genid>
  <title>&lt;/title&gt;&lt;on_crash&gt;preserve&lt;/on_crash&gt;</title>
  <metadata>
    <trefoil:guest xmlns:trefoil="urn:trefoil:guest:1" cluster="c&apos;&lt;!--" vm="vm-17" epoch="4242" tenant="a&quot;/&gt;&lt;b&gt;&amp;���]]&gt;"/>
  </metadata>
  <memory unit="b">100663296</memory>
  <vcpu placement="static" current="2">2</vcpu>
  <os>
    <type arch="x86_64" machine="pc">hvm</type>
    <boot dev="hd"/>
  </os>
  <features>
    <acpi/>
    <apic/>
    <tcg>
      <tb-cache unit="MiB">32</tb-cache>
    </tcg>
  </features>
  <cpu mode="maximum"/>
  <clock offset="utc"/>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>destroy</on_crash>
  <devices>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" cache="writeback" discard="unmap"/>
      <source file="/srv/trefoil/vms/vm-17/disk.qcow2"/>
      <target dev="vda" bus="virtio"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="raw" cache="writeback" discard="unmap"/>
      <source file="/srv/trefoil/vms/vm-17/seed.img"/>
      <target dev="vdb" bus="virtio"/>
      <readonly/>
    </disk>
    <interface type="bridge">
      <mac address="02:54:00:00:01:04"/>
      <source bridge="tfbr100"/>
      <target dev="tfndvvp00000104"/>
      <model type="virtio"/>
      <mtu size="1450"/>
      <address type="pci" slot="16"/>
      <rom enabled="no"/>
    </interface>
    <serial type="unix">
      <source mode="bind" path="/srv/trefoil/vms/vm-17/console.sock"/>
      <log file="/srv/trefoil/vms/vm-17/console.log" append="on"/>
      <target type="isa-serial" port="0"/>
    </serial>
    <channel type="unix">
      <target type="virtio" name="org.qemu.guest_agent.0"/>
    </channel>
    <controller type="usb" model="none"/>
    <graphics type="vnc">
      <listen type="none"/>
    </graphics>
    <video>
      <model type="vga" vram="8192"/>
    </video>
    <memballoon model="virtio">
      <stats period="5"/>
    </memballoon>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
    </rng>
  </devices>
</domain>

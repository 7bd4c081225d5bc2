<domain type="kvm">
  <name>trefoil-81171764-vm-17</name>
  <uuid>e8654b36-c31f-8d84-a14b-43bc0eca39b8</uuid>
  <genid>b7217f0c-af9e-84ec-b7ae-2e9e05f4fa65</genid>
  <title>web-1</title>
  <metadata>
    <trefoil:guest xmlns:trefoil="urn:trefoil:guest:1" cluster="demo" vm="vm-17" epoch="4242" tenant="acme"/>
  </metadata>
  <memory unit="b">100663296</memory>
  <vcpu placement="static" current="2">2</vcpu>
  <iothreads>1</iothreads>
  <os>
    <type arch="x86_64" machine="q35">hvm</type>
    <loader readonly="yes" type="pflash" secure="yes">/usr/share/OVMF/OVMF_CODE_4M.secboot.fd</loader>
    <nvram template="/usr/share/OVMF/OVMF_VARS_4M.ms.fd">/srv/trefoil/vms/vm-17/variables.fd</nvram>
  </os>
  <features>
    <acpi/>
    <apic/>
    <hyperv>
      <relaxed state="on"/>
      <vapic state="on"/>
      <spinlocks state="on" retries="8191"/>
      <vpindex state="on"/>
      <runtime state="on"/>
      <synic state="on"/>
      <stimer state="on"/>
      <tlbflush state="on"/>
      <ipi state="on"/>
    </hyperv>
    <smm state="on"/>
  </features>
  <cpu mode="host-model">
    <topology sockets="1" cores="2" threads="1"/>
  </cpu>
  <clock offset="localtime">
    <timer name="rtc" tickpolicy="catchup"/>
    <timer name="hpet" present="no"/>
    <timer name="hypervclock" present="yes"/>
  </clock>
  <on_poweroff>destroy</on_poweroff>
  <on_reboot>restart</on_reboot>
  <on_crash>destroy</on_crash>
  <devices>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" cache="writeback" discard="unmap"/>
      <source file="/srv/trefoil/vms/vm-17/disk.qcow2"/>
      <target dev="vda" bus="sata"/>
      <boot order="1"/>
      <address type="drive" controller="0" unit="0"/>
    </disk>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw"/>
      <readonly/>
      <source file="/srv/trefoil/vms/vm-17/seed.img"/>
      <target dev="vdb" bus="sata"/>
      <address type="drive" controller="1" unit="0"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" cache="writeback" discard="unmap"/>
      <source file="/srv/trefoil/vms/vm-17/data-1.qcow2"/>
      <target dev="vdc" bus="sata"/>
      <address type="drive" controller="0" unit="3"/>
      <serial>a</serial>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" cache="writeback" discard="unmap"/>
      <source file="/srv/trefoil/vms/vm-17/data-2.qcow2"/>
      <target dev="vdd" bus="sata"/>
      <address type="drive" controller="0" unit="4"/>
      <serial>b</serial>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" cache="writeback" discard="unmap"/>
      <source file="/srv/trefoil/vms/vm-17/data-3.qcow2"/>
      <target dev="vde" bus="sata"/>
      <address type="drive" controller="0" unit="5"/>
      <serial>c</serial>
    </disk>
    <interface type="bridge">
      <mac address="02:54:00:00:01:04"/>
      <source bridge="tfbr100"/>
      <target dev="tfnzxxw00000104"/>
      <model type="e1000e"/>
      <mtu size="1450"/>
      <address type="pci" bus="3" slot="0"/>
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
    <controller type="pci" index="0" model="pcie-root"/>
    <controller type="pci" index="1" model="pcie-root-port"/>
    <controller type="pci" index="2" model="pcie-root-port"/>
    <controller type="pci" index="3" model="pcie-root-port"/>
    <controller type="pci" index="4" model="pcie-root-port"/>
    <controller type="pci" index="5" model="pcie-root-port"/>
    <controller type="pci" index="6" model="pcie-root-port"/>
    <controller type="pci" index="7" model="pcie-root-port"/>
    <controller type="pci" index="8" model="pcie-root-port"/>
    <controller type="pci" index="9" model="pcie-root-port"/>
    <controller type="pci" index="10" model="pcie-root-port"/>
    <controller type="pci" index="11" model="pcie-root-port"/>
    <controller type="pci" index="12" model="pcie-root-port"/>
    <controller type="pci" index="13" model="pcie-root-port"/>
    <controller type="pci" index="14" model="pcie-root-port"/>
    <controller type="pci" index="15" model="pcie-root-port"/>
    <controller type="pci" index="16" model="pcie-root-port"/>
    <controller type="usb" model="qemu-xhci">
      <address type="pci" slot="6"/>
    </controller>
    <controller type="virtio-serial">
      <address type="pci" slot="7"/>
    </controller>
    <controller type="sata" index="1">
      <address type="pci" slot="0x1f" function="4"/>
    </controller>
    <tpm model="tpm-crb">
      <backend type="external">
        <source type="unix" mode="connect" path="/srv/trefoil/vms/vm-17/tpm.sock"/>
      </backend>
    </tpm>
    <input type="tablet" bus="usb"/>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw"/>
      <readonly/>
      <target dev="sdy" bus="sata"/>
      <boot order="2"/>
      <address type="drive" controller="0" unit="1"/>
    </disk>
    <disk type="file" device="cdrom">
      <driver name="qemu" type="raw"/>
      <readonly/>
      <target dev="sdz" bus="sata"/>
      <boot order="3"/>
      <address type="drive" controller="0" unit="2"/>
    </disk>
    <graphics type="vnc">
      <listen type="none"/>
    </graphics>
    <video>
      <model type="vga" vram="8192"/>
    </video>
    <memballoon model="virtio">
      <stats period="5"/>
      <address type="pci" slot="8"/>
    </memballoon>
    <rng model="virtio">
      <backend model="random">/dev/urandom</backend>
      <address type="pci" slot="9"/>
    </rng>
  </devices>
</domain>

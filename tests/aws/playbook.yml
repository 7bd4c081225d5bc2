# Creates a server twice (the second time must change nothing), finds it by the inventory, and removes it.
- hosts: localhost
  gather_facts: false
  vars:
    ansible_python_interpreter: "{{ ansible_playbook_python }}"
  tasks:
    - name: Find the image
      amazon.aws.ec2_ami_info:
        filters:
          name: "{{ lookup('env', 'LAB_IMAGE') }}"
      register: found

    - name: Create a key pair
      amazon.aws.ec2_key:
        name: lab-play
        key_type: ed25519
      no_log: true

    - name: Create a security group
      amazon.aws.ec2_security_group:
        name: lab-play
        description: Web and ping
        rules:
          - { proto: tcp, ports: [80, 443], cidr_ip: 0.0.0.0/0, rule_desc: Web }
          - { proto: icmp, from_port: -1, to_port: -1, cidr_ip: 198.51.100.0/24 }
      loop: [1, 2]
      register: group

    - name: Create the server
      amazon.aws.ec2_instance:
        name: lab-play
        image_id: "{{ found.images[0].image_id }}"
        instance_type: "{{ lookup('env', 'LAB_TYPE') or 'm5.large' }}"
        key_name: lab-play
        security_group: lab-play
        tags: { role: web }
        state: running
      loop: [1, 2]
      register: server

    - name: Give it a volume
      amazon.aws.ec2_vol:
        name: lab-play-data
        instance: "{{ server.results[0].instance_ids[0] }}"
        volume_size: 1
        device_name: /dev/sdf
      loop: [1, 2]
      register: volume

    - name: Read the inventory again
      ansible.builtin.meta: refresh_inventory

    - name: Check
      ansible.builtin.assert:
        that:
          - group.results | map(attribute='changed') == [true, false]
          - server.results | map(attribute='changed') == [true, false]
          - volume.results | map(attribute='changed') == [true, false]
          - groups.role_web == server.results[0].instance_ids

    - name: Stop and remove the server
      amazon.aws.ec2_instance:
        instance_ids: "{{ server.results[0].instance_ids }}"
        state: "{{ item }}"
      loop: [stopped, absent]

    - name: Remove the volume
      amazon.aws.ec2_vol:
        id: "{{ volume.results[0].volume_id }}"
        state: absent

    - name: Remove the security group
      amazon.aws.ec2_security_group:
        name: lab-play
        state: absent

    - name: Remove the key pair
      amazon.aws.ec2_key:
        name: lab-play
        state: absent

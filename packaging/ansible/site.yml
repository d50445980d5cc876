# Installs peermon on the hosts of the group `peermon` and joins them into one cluster:
#
#   ansible-playbook -i inventory site.yml -e peermon_package=$PWD/peermon_VERSION_amd64.deb
- name: Install peermon
  hosts: peermon
  become: true
  gather_facts: false
  roles:
    - peermon

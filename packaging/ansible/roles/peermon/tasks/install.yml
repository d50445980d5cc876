- name: Check the package path
  ansible.builtin.assert:
    that: peermon_package is search('[.](deb|rpm)$')
    fail_msg: Set peermon_package to the path of a .deb or .rpm from `make dist`.
    quiet: true

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ peermon_package }}"
    dest: "/var/cache/peermon{{ peermon_package | splitext | last }}"
    mode: "0644"

- name: Install the .deb
  ansible.builtin.apt:
    deb: /var/cache/peermon.deb
  when: peermon_package.endswith('.deb')

- name: Install the .rpm
  ansible.builtin.dnf:
    name: /var/cache/peermon.rpm
    disable_gpg_check: true # the package is not signed
  when: peermon_package.endswith('.rpm')

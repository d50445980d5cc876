- name: Install the package
  ansible.builtin.import_tasks: install.yml

- name: Configure the service
  ansible.builtin.import_tasks: configure.yml

- name: Create an administrator key
  ansible.builtin.import_tasks: administrator.yml
  when: not ansible_check_mode

- name: Join the cluster
  ansible.builtin.import_tasks: join.yml
  when: not ansible_check_mode

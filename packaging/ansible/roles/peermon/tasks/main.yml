- name: Install the package
  ansible.builtin.import_tasks: install.yml

- name: Configure the service
  ansible.builtin.import_tasks: configure.yml

- name: Join the cluster
  ansible.builtin.import_tasks: join.yml
  when: not ansible_check_mode

# Uses each ACL module of Ansible. The caller sets `management` (a secret), `rules` (the policy
# of Ansible's own token) and `public_key`.
- hosts: localhost
  gather_facts: false
  tasks:
    - name: Bootstrap
      community.general.consul_acl_bootstrap:
        bootstrap_secret: "{{ management }}"
      register: result
      failed_when: result is failed or result is not changed

    - name: Bootstrap again
      community.general.consul_acl_bootstrap:
      register: result
      failed_when: result is failed or result is changed

    - name: Create the policy of Ansible
      community.general.consul_policy:
        token: "{{ management }}"
        name: ansible
        rules: "{{ rules }}"

    - name: Create the token of Ansible
      community.general.consul_token:
        token: "{{ management }}"
        policies: [{name: ansible}]
      register: own

    - name: Create, change and delete, each twice
      ansible.builtin.include_tasks: objects.yml
      loop:
        - {state: present, service: web, operation: create}
        - {state: present, service: web, operation: none}
        - {state: present, service: api, operation: update}
        - {state: present, service: api, operation: none}
        - {state: absent, service: api, operation: remove}
        - {state: absent, service: api, operation: none}

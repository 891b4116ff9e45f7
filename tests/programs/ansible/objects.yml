# Brings one object of each kind into `item.state`. Each module must report `item.operation`.
- module_defaults:
    group/community.general.consul:
      token: "{{ own.token.SecretID }}"
      state: "{{ item.state }}"
  block:
    - name: Policy
      community.general.consul_policy:
        name: reader
        rules: 'service "{{ item.service }}" { policy = "read" }'
      register: policy

    - name: Role
      community.general.consul_role:
        name: worker
        # The module compares links to policies without their ids, and so always finds a change.
        # Only the first run names the policy. Later runs keep it.
        policies: "{{ [{'name': 'reader'}] if item.operation == 'create' else omit }}"
        service_identities: [{service_name: "{{ item.service }}", datacenters: [dc1]}]
        node_identities: [{node_name: node1, datacenter: dc1}]
      register: role

    - name: Token
      community.general.consul_token:
        accessor_id: 5b1f6c0e-3a52-4d7b-9c44-0e8a7d21f3b6
        policies: [{name: reader}]
        roles: [{name: worker}]
        service_identities: [{service_name: "{{ item.service }}"}]
        expiration_ttl: 1h
      register: token

    # Deleting a method deletes its rules, so the rule goes first.
    - name: Binding rule, before its method goes
      community.general.consul_binding_rule:
        name: jobs
        auth_method: workloads
      when: item.state == "absent"
      register: absent_rule

    - name: Auth method
      community.general.consul_auth_method:
        name: workloads
        type: jwt
        max_token_ttl: 10m30s
        config:
          jwt_validation_pub_keys: ["{{ public_key }}"]
          jwt_supported_algs: [ES256]
          bound_audiences: ["{{ item.service }}"]
          claim_mappings: {job: job}
      register: method

    - name: Binding rule
      community.general.consul_binding_rule:
        name: jobs
        auth_method: workloads
        selector: 'value.job == "{{ item.service }}"'
        bind_type: role
        bind_name: worker
      when: item.state == "present"
      register: present_rule

    - name: Compare the operations
      vars:
        rule: "{{ present_rule if item.state == 'present' else absent_rule }}"
        results: "{{ [policy, role, token, method, rule] }}"
        operations: "{{ results | map(attribute='operation', default='none') }}"
      ansible.builtin.assert:
        that: operations == [item.operation] * 5
        fail_msg: "{{ operations }} instead of {{ item.operation }}"

client: {enabled: true}
sync: {enabled: true, servicePrefix: k8s-}
metrics: {enabled: true}
backup: {interval: 1m}
dns: {clusterIP: 10.96.0.53, fallbackClusterIP: 10.96.0.54}
acl:
  policies:
    settings: 'key "color" { policy = "read" }'
login:
  namespaces: [tribune]
  bindingRules:
    - {Selector: serviceaccount.namespace == tribune, BindType: policy, BindName: settings}
server:
  config:
    # A busy machine must not make servers unhealthy.
    autopilot: {last_contact_threshold: 2s, server_stabilization_time: 3s}

# The agent that the Rust program runs against: a node that applies the keys below app/.
acl {
  enabled        = true
  default_policy = "deny"
  tokens {
    initial_management = "root"
    agent              = "root"
  }
}
sync {
  prefix   = "app/"
  folder   = "app"
  interval = "50ms"
  token    = "root"
}

# Nomad's server. The user guide provides its `consul` block.
name                 = "server"
bind_addr            = "127.0.0.1"
disable_update_check = true

advertise {
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}

server {
  enabled          = true
  bootstrap_expect = 1
  heartbeat_grace  = "10m" # A busy machine must not count as lost.
}

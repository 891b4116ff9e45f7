# Nomad's client, which finds the server through Tribune. It binds the suite's HOST_ADDRESS.
name                 = "client"
bind_addr            = "192.0.2.1"
disable_update_check = true

client {
  enabled           = true
  network_interface = "host0"

  # Scheduling must not depend on the size of the machine.
  cpu_total_compute        = 20000
  memory_total_mb          = 20000
  gc_disk_usage_threshold  = 100
  gc_inode_usage_threshold = 100

  options = {
    # These fingerprints would query the metadata addresses of cloud providers.
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean"
    "driver.allowlist"     = "raw_exec"
  }
}

plugin "raw_exec" {
  config { enabled = true }
}

variable "label" {
  description = "The tests change it to update the resources."
  type        = string
}

resource "consul_autopilot_config" "cluster" {
  last_contact_threshold    = "1s"
  redundancy_zone_tag       = var.label
  upgrade_version_tag       = "build"
  disable_upgrade_migration = true
}

data "consul_autopilot_health" "cluster" {}
data "consul_datacenters" "all" {}
data "consul_agent_config" "local" {}
data "consul_agent_self" "local" {}

output "autopilot" { value = data.consul_autopilot_health.cluster.servers[0].leader }
output "datacenters" { value = one(data.consul_datacenters.all.datacenters) == "dc1" }
output "agent_config" { value = data.consul_agent_config.local.node_name == "client" }
output "agent_self" { value = data.consul_agent_self.local.datacenter == "dc1" }

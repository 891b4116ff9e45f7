resource "consul_node" "external" {
  name    = "tf-external"
  address = "127.0.0.20"
  meta    = { external-node = "true" }
}

resource "consul_service" "db" {
  name    = "tf-db"
  node    = consul_node.external.name
  port    = 5432
  tags    = [var.label]
  weights = { passing = 3, warning = 2 }
  check {
    check_id = "db"
    name     = "db"
    status   = "passing"
    tcp      = "127.0.0.20:5432"
    interval = "1m30s"
    timeout  = "500ms"
  }
}

resource "consul_agent_service" "local" {
  name    = "tf-local"
  address = "127.0.0.1"
  port    = 80
  tags    = [var.label]
}

resource "consul_catalog_entry" "cache" {
  node    = "tf-cache"
  address = "127.0.0.21"
  service {
    id   = "tf-cache"
    name = "tf-cache"
    tags = [var.label]
  }
}

resource "consul_prepared_query" "db" {
  name         = "tf-db"
  service      = consul_service.db.name
  only_passing = true
  near         = "_agent"
  tags         = [var.label]
  node_meta    = { external-node = "true" }
  failover { nearest_n = 2 }
  dns { ttl = "5s" }
}

data "consul_nodes" "all" { depends_on = [consul_node.external] }
data "consul_catalog_nodes" "all" { depends_on = [consul_node.external] }
data "consul_services" "all" { depends_on = [consul_service.db] }
data "consul_catalog_services" "all" { depends_on = [consul_service.db] }
data "consul_service" "db" { name = consul_service.db.name }
data "consul_catalog_service" "db" { name = consul_service.db.name }
data "consul_service_health" "db" { name = consul_service.db.name }

output "nodes" { value = contains(data.consul_nodes.all.node_names, "tf-external") }
output "catalog_nodes" { value = contains(data.consul_catalog_nodes.all.node_names, "tf-external") }
output "services" { value = contains(data.consul_services.all.names, "tf-db") }
output "catalog_services" { value = contains(data.consul_catalog_services.all.names, "tf-db") }
output "service" { value = data.consul_service.db.service[0].tags[0] == var.label }
output "catalog_service" { value = data.consul_catalog_service.db.service[0].tags[0] == var.label }
output "health" { value = data.consul_service_health.db.results[0].checks[0].status == "passing" }

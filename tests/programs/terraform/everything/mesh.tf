resource "consul_certificate_authority" "builtin" {
  connect_provider = "consul"
  config_json      = jsonencode({ LeafCertTTL = "24h", IntermediateCertTTL = "8760h" })
}

resource "consul_config_entry" "proxies" {
  kind = "proxy-defaults"
  name = "global"
  config_json = jsonencode({
    Config = { local_connect_timeout_ms = 1000 }
    Meta   = { label = var.label }

    AccessLogs       = {}
    Expose           = {}
    MeshGateway      = {}
    TransparentProxy = {}
  })
}

resource "consul_config_entry_service_defaults" "web" {
  name                     = "tf-web"
  protocol                 = "http"
  meta                     = { label = var.label }
  local_request_timeout_ms = 5000

  # The provider reads these blocks back even if they are empty.
  expose { checks = false }
  mesh_gateway { mode = "" }
  transparent_proxy {
    dialed_directly        = false
    outbound_listener_port = 0
  }
}

# The user guide's shorter way to an empty plan.
resource "consul_config_entry_service_defaults" "short" {
  name     = "tf-short"
  protocol = "http"
  expose { checks = false }
  lifecycle { ignore_changes = [mesh_gateway, transparent_proxy] }
}

resource "consul_config_entry_service_resolver" "web" {
  name            = consul_config_entry_service_defaults.web.name
  connect_timeout = "5s"
  request_timeout = "10s"
  subsets {
    name         = "canary"
    filter       = "Service.Meta.version == ${var.label}"
    only_passing = true
  }
  failover {
    subset_name = "*"
    datacenters = ["dc2"]
  }
  load_balancer {
    policy = "least_request"
  }
}

resource "consul_config_entry_service_splitter" "web" {
  name = consul_config_entry_service_resolver.web.name
  meta = { label = var.label }
  splits {
    weight  = 90
    service = "tf-web"
  }
  splits {
    weight         = 10
    service        = "tf-web"
    service_subset = "canary"
  }
}

resource "consul_config_entry_service_router" "web" {
  name = consul_config_entry_service_splitter.web.name
  routes {
    match {
      http { path_prefix = "/${var.label}" }
    }
    destination {
      service         = "tf-web"
      service_subset  = "canary"
      num_retries     = 2
      request_timeout = "5s"
      idle_timeout    = "30s"
    }
  }
}

resource "consul_config_entry_service_intentions" "web" {
  name = consul_config_entry_service_defaults.web.name
  sources {
    name       = "tf-frontend"
    type       = "consul"
    precedence = 9
    permissions {
      action = "allow"
      http {
        path_exact = "/${var.label}"
        methods    = ["GET"]
      }
    }
  }
}

resource "consul_intention" "db" {
  source_name      = "tf-web"
  destination_name = "tf-db"
  action           = "allow"
  description      = var.label
  meta             = { label = var.label }
}

data "consul_config_entry" "web" {
  kind = "service-defaults"
  name = consul_config_entry_service_defaults.web.name
}

output "config_entry" {
  value = jsondecode(data.consul_config_entry.web.config_json).Meta.label == var.label
}

# The user guide recommends this form for HTTP permissions.
resource "consul_config_entry" "admin_intentions" {
  depends_on = [consul_config_entry.admin_defaults]
  kind       = "service-intentions"
  name       = "tf-admin"
  config_json = jsonencode({
    Sources = [{
      Name       = "tf-web"
      Type       = "consul"
      Precedence = 9
      Permissions = [{
        Action = "allow"
        HTTP   = { PathPrefix = "/${var.label}", Header = [{ Name = "x-team", Exact = "ops" }] }
      }]
    }]
  })
}

resource "consul_config_entry" "admin_defaults" {
  kind = "service-defaults"
  name = "tf-admin"
  config_json = jsonencode({
    Protocol = "http", Expose = {}, MeshGateway = {}, TransparentProxy = {}
  })
}

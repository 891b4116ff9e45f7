# An ingress gateway for `api`. Nomad writes its configuration entry.
job "ingress" {
  group "ingress" {
    network {
      mode = "bridge"
      port "http" { to = 8080 }
    }

    service {
      name = "ingress"
      port = "http"
      connect {
        gateway {
          ingress {
            listener {
              port     = 8080
              protocol = "http"
              service {
                name  = "api"
                hosts = ["api.example.com"]
              }
            }
          }
        }
      }
    }
  }
}

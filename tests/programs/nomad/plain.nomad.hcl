# A job outside the mesh. It serves the file that its template renders.
job "plain" {
  group "plain" {
    network {
      port "http" {}
    }

    service {
      name = "plain"
      port = "http"
      tags = ["from-nomad"]
      check {
        name     = "page"
        type     = "http"
        path     = "/"
        interval = "1s"
        timeout  = "10s"
      }
    }

    task "app" {
      driver = "raw_exec"
      consul {}
      config {
        command = "python3"
        args    = ["-m", "http.server", "${NOMAD_PORT_http}", "--directory", "local"]
      }
      template {
        destination = "local/index.html"
        change_mode = "noop"
        data        = "{{ keyOrDefault `colour` `grey` }}, {{ len (service `plain`) }} healthy"
        wait {
          min = "100ms"
          max = "1s"
        }
      }
    }
  }
}

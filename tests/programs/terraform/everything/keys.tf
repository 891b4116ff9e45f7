resource "consul_keys" "app" {
  key {
    path   = "tf-app/a b/ü"
    value  = var.label
    flags  = 7
    delete = true
  }
}

data "consul_keys" "app" {
  depends_on = [consul_keys.app]
  key {
    name = "label"
    path = "tf-app/a b/ü"
  }
}

# The resource is the example in the user guide.
data "consul_key_prefix" "shop" { path_prefix = consul_key_prefix.shop.path_prefix }

output "keys" { value = data.consul_keys.app.var.label == var.label }
output "key_prefix" { value = data.consul_key_prefix.shop.subkeys.title == "My shop" }

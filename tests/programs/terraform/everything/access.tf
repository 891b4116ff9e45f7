resource "consul_acl_policy" "reader" {
  name        = "tf-reader"
  datacenters = ["dc1", "dc2"]
  rules       = "key_prefix \"${var.label}/\" { policy = \"read\" }"
}

resource "consul_acl_role" "app" {
  name        = "tf-app"
  description = var.label
  policies    = [consul_acl_policy.reader.id]
  service_identities { service_name = var.label }
  templated_policies {
    template_name = "builtin/node"
    template_variables { name = var.label }
  }
}

resource "consul_acl_token" "app" {
  description = var.label
  local       = true
  roles       = [consul_acl_role.app.name]
  node_identities {
    node_name  = var.label
    datacenter = "dc1"
  }
}

resource "consul_acl_role" "bare" {
  name = "tf-bare"
  lifecycle { ignore_changes = [policies] }
}

# One token for each attachment: the provider would overwrite its own concurrent updates.
resource "consul_acl_token" "bare" {
  count       = 2
  description = "tf-bare"
  lifecycle { ignore_changes = [policies, roles] }
}

resource "consul_acl_role_policy_attachment" "reader" {
  role_id = consul_acl_role.bare.id
  policy  = consul_acl_policy.reader.name
}

resource "consul_acl_token_policy_attachment" "reader" {
  token_id = consul_acl_token.bare[0].id
  policy   = consul_acl_policy.reader.name
}

resource "consul_acl_token_role_attachment" "app" {
  token_id = consul_acl_token.bare[1].id
  role     = consul_acl_role.app.name
}

resource "consul_acl_auth_method" "ci" {
  name          = "tf-ci"
  type          = "jwt"
  display_name  = var.label
  max_token_ttl = "1h30m"
  config_json = jsonencode({
    JWTValidationPubKeys = [file("issuer.pem")]
    BoundAudiences       = ["tofu"]
    ClaimMappings        = { sub = "sub" }
  })
}

resource "consul_acl_binding_rule" "ci" {
  auth_method = consul_acl_auth_method.ci.name
  selector    = "value.sub == ${var.label}"
  bind_type   = "templated-policy"
  bind_name   = "builtin/service"
  bind_vars { name = "$${value.sub}" }
}

data "consul_acl_policy" "reader" { name = consul_acl_policy.reader.name }
data "consul_acl_role" "app" { name = consul_acl_role.app.name }
data "consul_acl_token" "app" { accessor_id = consul_acl_token.app.id }
data "consul_acl_token_secret_id" "app" { accessor_id = consul_acl_token.app.id }
data "consul_acl_auth_method" "ci" { name = consul_acl_auth_method.ci.name }

output "policy" { value = strcontains(data.consul_acl_policy.reader.rules, var.label) }
output "role" { value = data.consul_acl_role.app.policies[0].name == "tf-reader" }
output "token" { value = data.consul_acl_token.app.description == var.label }
output "secret" {
  value = length(nonsensitive(data.consul_acl_token_secret_id.app.secret_id)) == 36
}
output "auth_method" { value = data.consul_acl_auth_method.ci.display_name == var.label }

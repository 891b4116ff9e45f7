//! The items of `api::acl`, `api::connect`.

use std::collections::BTreeMap;
use std::hash::Hash;

use tribune_client::api;

use super::{Auto, Data, Json};

const _: &str = api::acl::REASON_HEADER;

all_fields! { api::acl::AgentToken => token: api::acl::Credential }
implements! { api::acl::AgentToken => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::AuthMethod =>
    max_token_ttl: api::duration::GoDuration, name: String, kind: String, display_name: String,
    description: String, token_locality: String, token_name_format: String,
    config: serde_json::Value, create_index: u64, modify_index: u64
}
implements! { api::acl::AuthMethod => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::Authorization =>
    resource: String, segment: String, access: String, allow: bool
}
implements! { api::acl::Authorization => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::BindingRule =>
    id: String, description: String, auth_method: String, selector: String, bind_type: String,
    bind_name: String, bind_vars: Option<api::acl::Variables>, create_index: u64, modify_index: u64
}
implements! { api::acl::BindingRule => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::Bootstrap => bootstrap_secret: api::acl::Credential }
implements! { api::acl::Bootstrap => Auto + Data + Json + Default + Eq }

implements! { api::acl::Credential =>
    Auto + Data + Json + Default + Eq + PartialOrd + Ord + Hash + for<'a> From<&'a str>
}
fn acl_credential_expose(this: &api::acl::Credential) -> &str {
    this.expose()
}
fn acl_credential_is_empty(this: &api::acl::Credential) -> bool {
    this.is_empty()
}

all_fields! { api::acl::Link => id: String, name: String }
implements! { api::acl::Link => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::Login =>
    auth_method: String, bearer_token: api::acl::Credential, meta: BTreeMap<String, String>,
    redirect_uri: String, client_nonce: api::acl::Credential, state: String,
    code: api::acl::Credential
}
implements! { api::acl::Login => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::NodeIdentity => node_name: String, datacenter: String }
implements! { api::acl::NodeIdentity => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::Policy =>
    id: String, name: String, description: String, rules: String, datacenters: Vec<String>,
    hash: api::json::Base64, create_index: u64, modify_index: u64
}
implements! { api::acl::Policy => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::Role =>
    id: String, name: String, description: String, policies: Vec<api::acl::Link>,
    service_identities: Vec<api::acl::ServiceIdentity>,
    node_identities: Vec<api::acl::NodeIdentity>,
    templated_policies: Vec<api::acl::TemplatedPolicy>, hash: api::json::Base64, create_index: u64,
    modify_index: u64
}
implements! { api::acl::Role => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::ServiceIdentity => service_name: String, datacenters: Vec<String> }
implements! { api::acl::ServiceIdentity => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::TemplatedPolicy =>
    template_id: String, template_name: String, template_variables: Option<api::acl::Variables>,
    datacenters: Vec<String>
}
implements! { api::acl::TemplatedPolicy => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::Token =>
    accessor_id: String, secret_id: api::acl::Credential, name: String, description: String,
    policies: Vec<api::acl::Link>, roles: Vec<api::acl::Link>,
    service_identities: Vec<api::acl::ServiceIdentity>,
    node_identities: Vec<api::acl::NodeIdentity>,
    templated_policies: Vec<api::acl::TemplatedPolicy>, local: bool, auth_method: String,
    expiration_time: api::duration::time::GoTime, expiration_ttl: api::duration::GoDuration,
    create_time: api::duration::time::GoTime, hash: api::json::Base64, create_index: u64,
    modify_index: u64, idp_logout_url: String
}
implements! { api::acl::Token => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::Variables => name: String }
implements! { api::acl::Variables => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::insight::Explanation =>
    accessor_id: String, description: String, allow: bool, reason: String
}
implements! { api::acl::insight::Explanation => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::insight::MissingTokens => node: String, kinds: Vec<String> }
implements! { api::acl::insight::MissingTokens => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::insight::Usage =>
    rules: String, uses: Vec<api::acl::insight::Use>, complete_since: api::duration::time::GoTime,
    silent_agents: Vec<String>, missing_tokens: Vec<api::acl::insight::MissingTokens>
}
implements! { api::acl::insight::Usage => Auto + Data + Json + Default + Eq }

all_fields! { api::acl::insight::Use => node: String, client: String, rule: String, count: u64 }
implements! { api::acl::insight::Use => Auto + Data + Json + Default + Eq }
const _: &[&str] = api::connect::ENTRY_KINDS;

all_fields! { api::connect::CaRoot =>
    id: String, name: String, serial_number: u64, signing_key_id: String,
    external_trust_domain: String, not_before: api::duration::time::GoTime,
    not_after: api::duration::time::GoTime, root_cert: String,
    intermediate_certs: Option<Vec<String>>, active: bool, private_key_type: String,
    private_key_bits: u32, create_index: u64, modify_index: u64
}
implements! { api::connect::CaRoot => Auto + Data + Json + Default + Eq }

all_fields! { api::connect::CaRoots =>
    active_root_id: String, trust_domain: String, roots: Vec<api::connect::CaRoot>
}
implements! { api::connect::CaRoots => Auto + Data + Json + Default + Eq }

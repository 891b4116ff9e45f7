//! The policies that every cluster has: two built-in policies, and the templated policies.
//!
//! Rules are written here as permissions. `Service.write(name)` covers one name, and `and_below()`
//! extends it to all names with that prefix, so `write("").and_below()` covers every name. `Acl`
//! and `Mesh` have no names, and take an empty string.
//!
//! Source: Consul 2.1 documentation, "ACL policies", "Templated policies"; recording cli/acl.

use super::Resource::{Acl, Agent, Key, Mesh, Node, Query, Service};
use super::{Access, AclRow, Details, NamedRules, Need, PolicyDetails, Resource, Rule, to_hcl};

/// The id of the built-in policy `global-management`.
pub const MANAGEMENT_ID: &str = "00000000-0000-0000-0000-000000000001";
/// The id of the built-in policy `builtin/global-read-only`.
pub const READ_ONLY_ID: &str = "00000000-0000-0000-0000-000000000002";

// The names of the templates that other modules refer to.
pub const SERVICE: &str = "builtin/service";
pub const NODE: &str = "builtin/node";
pub const REPLICATION: &str = "tribune/replication";

/// A templated policy, which generates its rules from the name of a service or node.
#[derive(Debug)]
pub struct Template {
    pub name: &'static str,
    /// The template's id is a UUID in which all bytes but the last are zero. This is the last byte.
    id_number: u8,
    /// True if a token or role that uses the template must supply a name.
    pub needs_name: bool,
    pub description: &'static str,
    /// Generates the template's rules for the given service or node name.
    ///
    /// Each rule must be about a fixed name, or about a name that starts with the given one, as
    /// `web-sidecar-proxy` starts with `web`.
    ///
    /// The `who-can` command, which lists the tokens that have a permission, relies on this. When
    /// it asks about `db`, the rules for `web` and for `api` can match only through their fixed
    /// names. So it evaluates the template only once for all such unrelated names.
    pub rules: fn(&str) -> Vec<Rule>,
}

pub const TEMPLATES: &[Template] = &[
    Template {
        name: "builtin/api-gateway",
        id_number: 8,
        needs_name: true,
        description: "Lets an API gateway register and find services.",
        rules: |name| {
            to_rules(&[
                Mesh.read(""),
                read_all(Node),
                read_all(Service),
                Service.write(name),
            ])
        },
    },
    Template {
        name: "builtin/dns",
        id_number: 5,
        needs_name: false,
        description: "Lets DNS find all nodes, services and prepared queries.",
        rules: |_| to_rules(&[read_all(Node), read_all(Service), read_all(Query)]),
    },
    Template {
        name: NODE,
        id_number: 4,
        needs_name: true,
        description: "Lets an agent register its node and find services.",
        rules: |name| to_rules(&[Node.write(name), read_all(Service)]),
    },
    Template {
        name: "builtin/nomad-client",
        id_number: 9,
        needs_name: false,
        description: "The rights of a Nomad client.",
        rules: |_| {
            to_rules(&[
                read_all(Agent),
                read_all(Node),
                Service.write("").and_below(),
                read_all(Key),
            ])
        },
    },
    Template {
        name: "builtin/nomad-server",
        id_number: 6,
        needs_name: false,
        description: "The rights of a Nomad server.",
        rules: |_| {
            to_rules(&[
                Acl.write(""),
                read_all(Agent),
                read_all(Node),
                Service.write("").and_below(),
            ])
        },
    },
    Template {
        name: SERVICE,
        id_number: 3,
        needs_name: true,
        description: "Lets a service and its sidecar register and find other services.",
        rules: |name| {
            let sidecar = format!("{name}-sidecar-proxy");
            to_rules(&[
                Service.write(name),
                Service.write(&sidecar),
                read_all(Service),
                read_all(Node),
            ])
        },
    },
];

/// The template for replication tokens. It is not in `TEMPLATES`, which the API lists, because
/// Consul has no such template.
const REPLICATION_TEMPLATE: Template = Template {
    name: REPLICATION,
    id_number: 128,
    needs_name: false,
    description: "Lets a secondary datacenter copy tokens, policies, entries and keys.",
    rules: |_| to_rules(&[Acl.write(""), read_all(Key)]),
};

impl Template {
    pub fn named(name: &str) -> Option<&'static Template> {
        TEMPLATES
            .iter()
            .chain([&REPLICATION_TEMPLATE])
            .find(|template| template.name == name)
    }

    pub fn id(&self) -> String {
        uuid::Uuid::from_u128(self.id_number.into()).to_string()
    }
}

/// Returns the two built-in policies, `global-management` and `builtin/global-read-only`.
pub(super) fn built_in() -> [AclRow; 2] {
    [
        built_in_policy(
            MANAGEMENT_ID,
            "global-management",
            "read and write",
            Access::Write,
        ),
        built_in_policy(
            READ_ONLY_ID,
            "builtin/global-read-only",
            "read-only",
            Access::Read,
        ),
    ]
}

fn built_in_policy(id: &str, name: &str, access_description: &str, access: Access) -> AclRow {
    let rules = everything(access);
    let details = PolicyDetails {
        text: to_hcl(&rules),
        rules: rules.into(),
        datacenters: Vec::new(),
    };
    AclRow {
        name: name.to_owned(),
        description: format!(
            "A built-in policy that grants {access_description} access to all Consul features"
        ),
        ..AclRow::new(id, Details::Policy(details))
    }
}

/// Returns rules that allow everything, for the `initial_management` token from the configuration.
/// They are used only until the leader has stored that token in the ACL tables. After that, the
/// token is looked up like any other.
pub(super) fn management() -> NamedRules {
    NamedRules {
        name: "initial_management".into(),
        rules: everything(Access::Write).into(),
    }
}

/// The rules of the recovery token, which can manage the agent `node` without any server.
pub fn recovery(node: &str) -> NamedRules {
    NamedRules {
        name: "the recovery token".into(),
        rules: to_rules(&[Agent.write(node), read_all(Node)]).into(),
    }
}

/// Returns the rules that grant `access` to every resource, whatever its name.
fn everything(access: Access) -> Vec<Rule> {
    to_rules(&Resource::ALL.map(|resource| resource.need(access, "").and_below()))
}

fn read_all(resource: Resource) -> Need<'static> {
    resource.read("").and_below()
}

fn to_rules(needs: &[Need<'_>]) -> Vec<Rule> {
    needs.iter().map(|need| need.rule()).collect()
}

//! The policies that every cluster has: two fixed ones, and templates that take a name.
//!
//! Source: Consul 2.1 documentation, "ACL policies", "Templated policies"; recording cli/acl.

use super::Resource::{Acl, Agent, Key, Mesh, Node, Query, Service};
use super::{Access, AclRow, Details, NamedRules, Need, PolicyDetails, Resource, Rule, to_hcl};

pub const MANAGEMENT_ID: &str = "00000000-0000-0000-0000-000000000001";
pub const READ_ONLY_ID: &str = "00000000-0000-0000-0000-000000000002";
pub const SERVICE: &str = "builtin/service";
pub const NODE: &str = "builtin/node";
pub const REPLICATION: &str = "tribune/replication";

#[derive(Debug)]
pub struct Template {
    pub name: &'static str,
    number: u8,
    pub needs_name: bool,
    pub description: &'static str,
    /// The name in each rule is fixed, or begins with the given one. `who-can` relies on that.
    pub rules: fn(&str) -> Vec<Rule>,
}

pub const TEMPLATES: &[Template] = &[
    Template {
        name: "builtin/api-gateway",
        number: 8,
        needs_name: true,
        description: "Lets an API gateway register and find services.",
        rules: |name| rules(&[Mesh.read(""), all(Node), all(Service), Service.write(name)]),
    },
    Template {
        name: "builtin/dns",
        number: 5,
        needs_name: false,
        description: "Lets DNS find all nodes, services and prepared queries.",
        rules: |_| rules(&[all(Node), all(Service), all(Query)]),
    },
    Template {
        name: NODE,
        number: 4,
        needs_name: true,
        description: "Lets an agent register its node and find services.",
        rules: |name| rules(&[Node.write(name), all(Service)]),
    },
    Template {
        name: "builtin/nomad-client",
        number: 9,
        needs_name: false,
        description: "The rights of a Nomad client.",
        rules: |_| {
            rules(&[
                all(Agent),
                all(Node),
                Service.write("").and_below(),
                all(Key),
            ])
        },
    },
    Template {
        name: "builtin/nomad-server",
        number: 6,
        needs_name: false,
        description: "The rights of a Nomad server.",
        rules: |_| {
            rules(&[
                Acl.write(""),
                all(Agent),
                all(Node),
                Service.write("").and_below(),
            ])
        },
    },
    Template {
        name: SERVICE,
        number: 3,
        needs_name: true,
        description: "Lets a service and its sidecar register and find other services.",
        rules: |name| {
            let sidecar = format!("{name}-sidecar-proxy");
            rules(&[
                Service.write(name),
                Service.write(&sidecar),
                all(Service),
                all(Node),
            ])
        },
    },
];

/// Consul does not have it, so the API's list of templates leaves it out.
const REPLICATION_TEMPLATE: Template = Template {
    name: REPLICATION,
    number: 128,
    needs_name: false,
    description: "Lets a secondary datacenter copy tokens, policies, entries and keys.",
    rules: |_| rules(&[Acl.write(""), all(Key)]),
};

impl Template {
    pub fn named(name: &str) -> Option<&'static Template> {
        TEMPLATES
            .iter()
            .chain([&REPLICATION_TEMPLATE])
            .find(|template| template.name == name)
    }

    pub fn id(&self) -> String {
        uuid::Uuid::from_u128(self.number.into()).to_string()
    }
}

/// The two fixed policies.
pub(super) fn built_in() -> [AclRow; 2] {
    let policy = |id: &str, name: &str, grants: &str, access| {
        let rules = everything(access);
        let details = PolicyDetails {
            text: to_hcl(&rules),
            rules: rules.into(),
            datacenters: Vec::new(),
        };
        AclRow {
            name: name.to_owned(),
            description: format!(
                "A built-in policy that grants {grants} access to all Consul features"
            ),
            ..AclRow::new(id, Details::Policy(details))
        }
    };
    [
        policy(
            MANAGEMENT_ID,
            "global-management",
            "read and write",
            Access::Write,
        ),
        policy(
            READ_ONLY_ID,
            "builtin/global-read-only",
            "read-only",
            Access::Read,
        ),
    ]
}

pub(super) fn management() -> NamedRules {
    NamedRules {
        name: "initial_management".into(),
        rules: everything(Access::Write).into(),
    }
}

/// The rules of the token that manages an agent without a server.
pub fn recovery(node: &str) -> NamedRules {
    NamedRules {
        name: "the recovery token".into(),
        rules: rules(&[Agent.write(node), all(Node)]).into(),
    }
}

fn everything(access: Access) -> Vec<Rule> {
    rules(&Resource::ALL.map(|resource| resource.need(access, "").and_below()))
}

fn all(resource: Resource) -> Need<'static> {
    resource.read("").and_below()
}

fn rules(needs: &[Need<'_>]) -> Vec<Rule> {
    needs.iter().map(|need| need.rule()).collect()
}

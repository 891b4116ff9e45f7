//! The building blocks of a policy: the resources that it protects, and the access that it allows.
//!
//! Source: Consul 2.1 documentation, "ACL rule configuration reference".

use std::fmt::{self, Write as _};

use serde::Serialize;
use tribune_positional::DeserializePositional;

/// A kind of thing that rules protect. Variants are appended, never reordered.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub enum Resource {
    Acl,
    Agent,
    Event,
    Key,
    Keyring,
    Node,
    Operator,
    Mesh,
    Peering,
    Query,
    Service,
    Intention,
    Session,
}

impl Resource {
    pub const ALL: [Resource; 13] = {
        use Resource::*;
        [
            Acl, Agent, Event, Key, Keyring, Node, Operator, Mesh, Peering, Query, Service,
            Intention, Session,
        ]
    };

    pub fn parse(text: &str) -> Option<Resource> {
        Resource::ALL
            .into_iter()
            .find(|resource| resource.to_string() == text)
    }

    /// True if rules for this resource apply to a name, as those for keys and services do. It is
    /// false for resources that exist only once, such as the keyring.
    pub fn has_names(self) -> bool {
        !matches!(
            self,
            Self::Acl | Self::Keyring | Self::Operator | Self::Mesh | Self::Peering
        )
    }

    /// Returns the permission to access `name`. A resource without names ignores `name`.
    pub fn need(self, access: Access, name: &(impl AsRef<[u8]> + ?Sized)) -> Need<'_> {
        let name = if self.has_names() { name.as_ref() } else { &[] };
        Need {
            resource: self,
            access,
            name,
            is_prefix: false,
        }
    }

    pub fn read(self, name: &(impl AsRef<[u8]> + ?Sized)) -> Need<'_> {
        self.need(Access::Read, name)
    }

    pub fn write(self, name: &(impl AsRef<[u8]> + ?Sized)) -> Need<'_> {
        self.need(Access::Write, name)
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Resource::Acl => "acl",
            Resource::Agent => "agent",
            Resource::Event => "event",
            Resource::Key => "key",
            Resource::Keyring => "keyring",
            Resource::Node => "node",
            Resource::Operator => "operator",
            Resource::Mesh => "mesh",
            Resource::Peering => "peering",
            Resource::Query => "query",
            Resource::Service => "service",
            Resource::Intention => "intention",
            Resource::Session => "session",
        })
    }
}

/// The access that a rule allows. If two rules are for the same resource and name, the variant that
/// is declared later here wins, so `Deny` beats all others.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional,
)]
pub enum Access {
    Read,
    List,
    Write,
    Deny,
}

impl Access {
    /// Parses an access level for a resource, ignoring case. `list` is valid only for keys.
    pub fn parse(text: &str, resource: Resource) -> Option<Access> {
        let levels = [Access::Read, Access::List, Access::Write, Access::Deny];
        let access = levels
            .into_iter()
            .find(|access| access.to_string().eq_ignore_ascii_case(text))?;
        if access == Access::List && resource != Resource::Key {
            return None;
        }
        Some(access)
    }

    /// True if a rule with this access allows the access `needed`. `Write` also allows listing and
    /// reading, and `List` also allows reading.
    pub fn includes(self, needed: Access) -> bool {
        self != Access::Deny && self >= needed
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Access::Read => "read",
            Access::List => "list",
            Access::Write => "write",
            Access::Deny => "deny",
        })
    }
}

/// A permission that a request needs.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Need<'a> {
    pub resource: Resource,
    pub access: Access,
    pub name: &'a [u8],
    /// True if the access is needed for every name that starts with `name`.
    pub is_prefix: bool,
}

impl Need<'_> {
    /// Widens the required permission from one name to all names that have it as a prefix.
    #[must_use]
    pub fn and_below(self) -> Self {
        Need {
            is_prefix: self.resource.has_names(),
            ..self
        }
    }

    /// True if an ACL rule for `name` might affect whether this permission is granted. Callers use
    /// this to discard irrelevant rules.
    ///
    /// A rule might matter if its name is a prefix of this permission's name. If this permission
    /// covers a whole prefix, such as `app/`, rules under that prefix matter too, such as one for
    /// `app/secret`.
    pub fn depends_on(self, name: &str) -> bool {
        let name = name.as_bytes();
        if self.name.starts_with(name) {
            return true;
        }
        self.is_prefix && name.starts_with(self.name)
    }

    /// Returns the rule that grants exactly this permission.
    pub fn rule(self) -> Rule {
        let Need {
            resource,
            access,
            is_prefix,
            ..
        } = self;
        Rule {
            resource,
            is_prefix,
            name: String::from_utf8_lossy(self.name).into(),
            access,
        }
    }
}

/// One rule of a policy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, DeserializePositional)]
pub struct Rule {
    pub resource: Resource,
    /// True if the rule applies to every name that starts with `name`.
    pub is_prefix: bool,
    pub name: String,
    pub access: Access,
}

impl Rule {
    /// Converts this rule to a `Need`, the type that describes an access to be checked. The result
    /// has the same resource, name and kind of access as the rule.
    pub fn need(&self) -> Need<'_> {
        Need {
            is_prefix: self.is_prefix,
            ..self.resource.need(self.access, &self.name)
        }
    }

    /// Formats the header of the rule's HCL block, for example `key_prefix "app/"`.
    fn block_header(&self) -> String {
        // An intention rule is written inside the block of its service.
        let kind = if self.resource == Resource::Intention {
            Resource::Service
        } else {
            self.resource
        };
        let suffix = if self.is_prefix { "_prefix" } else { "" };
        // HCL treats `${` as the start of an interpolation, so the dollar sign is escaped.
        let name = serde_json::Value::from(self.name.as_str())
            .to_string()
            .replace("${", "\\u0024{");
        format!("{kind}{suffix} {name}")
    }
}

/// Formats the rule as a single line of HCL.
impl fmt::Display for Rule {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let access = self.access;
        match self.resource {
            Resource::Intention => write!(
                out,
                "{} {{ intentions = \"{access}\" }}",
                self.block_header()
            ),
            kind if kind.has_names() => {
                write!(out, "{} {{ policy = \"{access}\" }}", self.block_header())
            }
            kind => write!(out, "{kind} = \"{access}\""),
        }
    }
}

/// Formats rules as the HCL text of a built-in policy. An intention rule must directly follow the
/// rule for its service, because both go into one block.
///
/// Source: recording cli/acl.
pub fn to_hcl(rules: &[Rule]) -> String {
    let mut text = String::new();
    for rule in rules {
        let access = rule.access;
        let _ = match rule.resource {
            Resource::Intention => {
                // Remove the closing brace of the service's block, to add a line to that block.
                text.pop();
                write!(text, "\tintentions = \"{access}\"\n}}")
            }
            kind if kind.has_names() => {
                write!(
                    text,
                    "\n{} {{\n\tpolicy = \"{access}\"\n}}",
                    rule.block_header()
                )
            }
            _ => write!(text, "\n{rule}"),
        };
    }
    text
}

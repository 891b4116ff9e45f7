//! The words of a policy: what can be protected, and how much a rule allows.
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

    /// False for those that exist once.
    pub fn has_names(self) -> bool {
        !matches!(
            self,
            Self::Acl | Self::Keyring | Self::Operator | Self::Mesh | Self::Peering
        )
    }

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

/// What a rule allows. Of two rules for one name, the later variant wins.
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
    /// Only keys can be listed.
    pub fn parse(text: &str, of: Resource) -> Option<Access> {
        let all = [Access::Read, Access::List, Access::Write, Access::Deny];
        let found = all
            .into_iter()
            .find(|access| access.to_string().eq_ignore_ascii_case(text));
        found.filter(|access| *access != Access::List || of == Resource::Key)
    }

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

/// A right that a request needs.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Need<'a> {
    pub resource: Resource,
    pub access: Access,
    pub name: &'a [u8],
    pub is_prefix: bool,
}

impl Need<'_> {
    /// The same for every name that begins with this one.
    #[must_use]
    pub fn and_below(self) -> Self {
        Need {
            is_prefix: self.resource.has_names(),
            ..self
        }
    }

    /// False if no rule with this name can change the decision, nor any whose name begins with it.
    pub fn depends_on(self, name: &str) -> bool {
        let name = name.as_bytes();
        self.name.starts_with(name) || self.is_prefix && name.starts_with(self.name)
    }

    /// The rule that grants it.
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
    pub is_prefix: bool,
    pub name: String,
    pub access: Access,
}

impl Rule {
    pub fn need(&self) -> Need<'_> {
        Need {
            is_prefix: self.is_prefix,
            ..self.resource.need(self.access, &self.name)
        }
    }

    /// The kind and the name of its block.
    fn head(&self) -> String {
        let kind = if self.resource == Resource::Intention {
            Resource::Service
        } else {
            self.resource
        };
        let suffix = if self.is_prefix { "_prefix" } else { "" };
        // After `${`, HCL would read on to the next brace.
        let name = serde_json::Value::from(self.name.as_str())
            .to_string()
            .replace("${", "\\u0024{");
        format!("{kind}{suffix} {name}")
    }
}

/// As HCL, in one line.
impl fmt::Display for Rule {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let access = self.access;
        match self.resource {
            Resource::Intention => write!(out, "{} {{ intentions = \"{access}\" }}", self.head()),
            kind if kind.has_names() => write!(out, "{} {{ policy = \"{access}\" }}", self.head()),
            kind => write!(out, "{kind} = \"{access}\""),
        }
    }
}

/// The text of a built-in policy. A rule for intentions follows that of its service.
///
/// Source: recording cli/acl.
pub fn to_hcl(rules: &[Rule]) -> String {
    let mut text = String::new();
    for rule in rules {
        let access = rule.access;
        let _ = match rule.resource {
            Resource::Intention => {
                text.pop();
                write!(text, "\tintentions = \"{access}\"\n}}")
            }
            kind if kind.has_names() => {
                write!(text, "\n{} {{\n\tpolicy = \"{access}\"\n}}", rule.head())
            }
            _ => write!(text, "\n{rule}"),
        };
    }
    text
}

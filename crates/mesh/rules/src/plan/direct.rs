//! The plan of a client without a sidecar, which calls the instances of one service itself.

use serde_json::Value;

use super::build::{Builder, target};
use super::{Direct, Inputs, Plan, SourceKind};
use crate::chain::{self, ChainError, ChainRequest};
use crate::fields::or;

/// `SERVICE[/SUBSET][@DATACENTER]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectName<'a> {
    pub service: &'a str,
    pub subset: &'a str,
    pub datacenter: &'a str,
}

impl DirectName<'_> {
    pub fn parse(name: &str) -> DirectName<'_> {
        let (rest, datacenter) = name.rsplit_once('@').unwrap_or((name, ""));
        let (service, subset) = rest.rsplit_once('/').unwrap_or((rest, ""));
        DirectName { service, subset, datacenter }
    }
}

/// For a name that stands for nothing, the plan has only a warning. The `server_name` of each
/// target is the name under which the client gets its instances.
pub fn direct(name: &str, inputs: &Inputs<'_>) -> Plan {
    let mut builder = Builder::new(inputs, &Value::Null, &Value::Null);
    match routes(&mut builder, &DirectName::parse(name)) {
        Ok(direct) => builder.plan.direct = Some(direct),
        Err(why) => builder.plan.warnings.push(format!("cannot resolve {name:?}: {why}")),
    }
    for target in &mut builder.plan.targets {
        let (source, mut name) = (&mut target.source, String::new());
        source.kind = SourceKind::Catalog;
        name += &source.name;
        if !target.subset.is_empty() {
            name += &format!("/{}", target.subset);
        }
        if source.datacenter != inputs.datacenter {
            name += &format!("@{}", source.datacenter);
        }
        target.server_name = name;
    }
    builder.finish()
}

fn routes(builder: &mut Builder<'_>, name: &DirectName<'_>) -> Result<Direct, ChainError> {
    let (DirectName { service, subset, .. }, entries) = (*name, builder.inputs.entries);
    let datacenter = &or(name.datacenter, builder.inputs.datacenter).to_lowercase();
    let request = ChainRequest { service, subset, datacenter, ..ChainRequest::default() };
    let site = builder.site(&request, &Value::Null, false)?;
    // With TCP, only the resolver applies.
    let resolved = chain::compile(entries, &ChainRequest { protocol: "tcp", ..request })?;
    let ids = resolved.routes.iter().flat_map(|(_, node)| &node.splits).flat_map(|it| &it.targets);
    let found = ids.filter_map(|id| resolved.targets.get(id)).filter(|it| it.peer.is_empty());
    let own_targets = Vec::from_iter(found.map(|it| builder.add(target(it, &site.protocol))));
    crate::require!(!own_targets.is_empty(), "Tribune has no cluster peering");
    Ok(Direct { routes: site.routes, own_targets })
}

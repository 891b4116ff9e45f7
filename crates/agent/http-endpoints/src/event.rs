//! `/v1/event/`: user events, which reach all agents through the gossip pool. Each agent remembers
//! the most recent events whose filters match it.
//!
//! Agents also gossip internal events, for example to announce a restore. A user may fire an event
//! with the same name, so the payload tells them apart: a user event of Tribune is a JSON object.

use std::sync::Arc;

use hyper::StatusCode;
use hyper::header::HeaderValue;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tribune_api::event::UserEvent;
use tribune_api::json::{Base64, Layout, to_json};
use tribune_api::messages;
use tribune_backup::resync;
use tribune_cluster::server_call::ServerCall;
use tribune_cluster::{ClusterError, Read};
use tribune_gossip::{ConsulEvent, EVENT_BYTES_MAX};
use tribune_http_api::meta::{INDEX, mark_filtered};
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, access, lookup, options, relay};
use tribune_http_server::Reply;
use tribune_replica::agents::{ROLE, ROLE_SERVER, has_acl, is_server};
use tribune_server::{CLOCK_JUMP_EVENT, NEW_LEADER_EVENT};
use tribune_state::acl::{Resource, RowFilter};
use tribune_state::backup::tokens::REPORT_EVENT;
use tribune_state::catalog::ServiceRow;
use tribune_state::filter::{Budget, FilterError, Pattern};
use tribune_state::{Caller, query};

/// The size limit of a user event's payload.
///
/// Source: Consul's behaviour, as recorded in transcripts/event/more.txt.
const PAYLOAD_BYTES_MAX: usize = 300;
/// The version of the event's encoding.
const VERSION: u64 = 1;
/// The index that `/v1/event/list` reports for an empty list.
const INDEX_NONE: u64 = 1;

/// `PUT /v1/event/fire/<name>`: sends a user event to all agents, and responds with the event.
pub async fn fire(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    options::refuse_tenancy(&call)?;
    let name = call.rest_or(messages::MISSING_EVENT_NAME)?;
    let layout = api.layout(&call.params);
    let parameter = |name: &str| call.params.get(name).to_owned();
    let mut event = UserEvent {
        name,
        node_filter: parameter("node"),
        service_filter: parameter("service"),
        tag_filter: parameter("tag"),
        version: VERSION,
        ..UserEvent::default()
    };
    // Do not return the error for an unknown datacenter yet. An error in the event's payload or
    // filters is reported first.
    let datacenter_check = options::own_datacenter(&call.params, &api.config);
    event.payload = Base64(
        call.body
            .read(PAYLOAD_BYTES_MAX, messages::event_too_large)
            .await?,
    );
    let filters = compile_filters(&event)?;
    datacenter_check?;
    authorize_with_server(&api, &call.caller, &event.name).await?;

    event.id = uuid::Uuid::new_v4().to_string();
    let encoded = encode_for_gossip(&event)?;

    // This agent cannot gossip with the agents of another datacenter, so ask a server in that
    // datacenter to broadcast the event.
    if api.membership.is_remote {
        let send = ServerCall::SendEvent {
            name: event.name.clone(),
            payload: encoded,
        };
        api.cluster.call(send, call.caller).await?;
        return Ok(Reply::json(&event, layout));
    }

    let should_remember = is_for_this_agent(&api, &filters).await?;
    if let Some(pool) = api.membership.lan.handle() {
        pool.copy_event_for_consul(&event.name, &encoded).await;
    }
    let sent = api
        .membership
        .lan
        .send_event(event.name.clone(), encoded)
        .await;
    let lamport_time = sent.map_err(|_| ClusterError::Stopping)?;
    if should_remember {
        api.events.push(UserEvent {
            ltime: lamport_time,
            ..event.clone()
        });
    }
    Ok(Reply::json(&event, layout))
}

/// Encodes an event as the payload of a gossip message. Fails if the message would be too large.
fn encode_for_gossip(event: &UserEvent) -> Result<Vec<u8>, HttpError> {
    // The gossip message carries the event's name, so the JSON leaves it out.
    let without_name = UserEvent {
        name: String::new(),
        ..event.clone()
    };
    let encoded = to_json(&without_name, Layout::Compact);
    let bytes = event.name.len() + encoded.len();
    if bytes > EVENT_BYTES_MAX {
        return Err(HttpError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            too_long(bytes),
        ));
    }
    Ok(encoded)
}

fn too_long(bytes: usize) -> String {
    format!(
        "the event has {bytes} bytes with its name and filters, but the limit is {EVENT_BYTES_MAX}"
    )
}

/// Asks a server whether the caller may fire an event, if any server has ACLs enabled.
///
/// An event does not pass through a server, yet it can start programs on other nodes. This agent's
/// own ACL settings and cached permissions are therefore not enough to authorize it.
async fn authorize_with_server(api: &Api, caller: &Caller, name: &str) -> Result<(), HttpError> {
    // Check the caller's `event:write` permission if any server has ACLs enabled. During a
    // migration, that includes Consul's servers, because Consul's agents act on a user event
    // without checking who sent it.
    let is_tribune_or_consul_server = |member: &&tribune_gossip::Member| {
        is_server(member) || member.tags.get(ROLE) == Some(ROLE_SERVER)
    };
    let is_acl_enabled = api
        .membership
        .agents()
        .iter()
        .filter(is_tribune_or_consul_server)
        .any(has_acl);
    if !is_acl_enabled {
        return Ok(());
    }
    let rules = match api.cluster.read(query::own_rules(), Read::of(caller)).await {
        // The server runs an older version of Tribune, which cannot return the caller's ACL rules.
        // Only this agent's own ACL check, made before the handler ran, then applies to the event.
        Err(ClusterError::UnknownRequest) => None,
        rules => rules?.clone(),
    };
    if let Some(rules) = rules {
        let permissions = api.security.access.resolver.compile(caller, rules);
        permissions.require(Resource::Event.write(name))?;
    }
    Ok(())
}

/// Receives gossip events until shutdown. Acts on the internal ones, and remembers the user events
/// whose filters match this agent.
pub async fn receive(api: Api, shutdown: CancellationToken) {
    let Some(mut events) = api.membership.lan.events() else {
        return;
    };
    while let Some(received) = shutdown.run_until_cancelled(events.recv()).await {
        let event = match received {
            Ok(event) => event,
            Err(RecvError::Lagged(lost)) => {
                tracing::warn!(
                    lost,
                    "this agent missed user events: too many arrived at once"
                );
                continue;
            }
            Err(RecvError::Closed) => return,
        };
        // A user may fire an event with the same name as one of Tribune's internal events, so the
        // payload must tell them apart. Tribune encodes a user event as a JSON object, whereas the
        // payload of an internal event is empty or a plain name.
        let is_empty = event.payload.is_empty();
        let is_json = event.payload.starts_with(b"{");
        let is_restore = event.name == resync::EVENT && is_empty;
        let is_new_leader = event.name == NEW_LEADER_EVENT && !is_json;
        if is_restore || is_new_leader {
            // A snapshot was just restored, or a leader was elected. The restore may have rolled
            // back this agent's registrations, and a registration may have failed while there was
            // no leader. So send them to the catalog again.
            resync::begin(&api.membership.lan, api.local.clone());
        } else if event.name == REPORT_EVENT && is_empty {
            // A server that is about to restore a snapshot asks which ACL tokens the agents use, so
            // that it can keep those and does not lock the agents out.
            api.security.access.report_request.notify_one();
        } else if event.name == CLOCK_JUMP_EVENT && is_empty {
            api.monitoring.clock_comparison_request.notify_one();
        } else if event.name == relay::EVENT && !is_json {
            // The leader holds a request, such as "start maintenance", for the node in the payload.
            let own_name = api.config.node.name.as_bytes();
            if event.payload.eq_ignore_ascii_case(own_name) {
                api.relays.has_request.notify_one();
            }
        } else {
            remember(&api, event).await;
        }
    }
}

/// Adds a user event to this agent's list of recent events, if its filters match this agent.
async fn remember(api: &Api, received: tribune_gossip::UserEvent) {
    let Some(event) = decode(received) else {
        return;
    };
    let is_match = match compile_filters(&event) {
        Ok(filters) => is_for_this_agent(api, &filters).await,
        Err(error) => Err(error),
    };
    match is_match {
        Ok(true) => api.events.push(event),
        Ok(false) => {}
        Err(error) => {
            let name = event.name;
            let error = &*error.text;
            tracing::warn!(
                name,
                error,
                "ignored a user event: its filters cannot be applied"
            );
        }
    }
}

/// Decodes a user event that a Tribune or Consul agent fired. Returns `None` for the events of
/// other programs in the gossip pool.
///
/// Tribune may send an event twice: in its own format, and in Consul's. The duplicate in Consul's
/// format also yields `None`.
fn decode(received: tribune_gossip::UserEvent) -> Option<UserEvent> {
    let tribune_gossip::UserEvent {
        time: ltime,
        name,
        payload,
    } = received;
    if let Some(event) = ConsulEvent::decode(&name, &payload) {
        if event.is_copy {
            return None;
        }
        return Some(UserEvent {
            id: event.id.to_owned(),
            name: event.name.to_owned(),
            payload: Base64(event.payload.to_vec().into()),
            node_filter: event.node_filter.to_owned(),
            service_filter: event.service_filter.to_owned(),
            tag_filter: event.tag_filter.to_owned(),
            version: VERSION,
            ltime,
        });
    }
    let event = serde_json::from_slice::<UserEvent>(&payload).ok()?;
    if event.version != VERSION {
        return None;
    }
    Some(UserEvent {
        name,
        ltime,
        ..event
    })
}

/// True if an event with these filters is for this agent.
async fn is_for_this_agent(api: &Api, filters: &Filters) -> Result<bool, HttpError> {
    let own_name = &api.config.node.name;
    let services = match (&filters.service, &api.local) {
        // Without a service filter, the services do not matter.
        (None, _) => Vec::new(),
        // A client agent knows all of its own services, so it does not have to ask a server.
        (_, Some(local)) if !api.config.role.server => local.services().values().cloned().collect(),
        _ => {
            let node = lookup::node(
                api,
                &api.security.access.agent_token(),
                own_name.as_str().into(),
            )
            .await?;
            node.map(|(_, services)| services).unwrap_or_default()
        }
    };
    selects_within_budget(filters, own_name, &services)
}

/// The regular expressions that select which agents an event is for. A missing expression matches
/// everything.
struct Filters {
    node: Option<Pattern>,
    service: Option<Pattern>,
    tag: Option<Pattern>,
}

fn compile_filters(event: &UserEvent) -> Result<Filters, HttpError> {
    if !event.tag_filter.is_empty() && event.service_filter.is_empty() {
        return Err(HttpError::rejected(messages::TAG_WITHOUT_SERVICE));
    }
    Ok(Filters {
        node: compile_filter("node", &event.node_filter)?,
        service: compile_filter("service", &event.service_filter)?,
        tag: compile_filter("tag", &event.tag_filter)?,
    })
}

/// Returns whether an event's filters select the node with the given name and services.
///
/// # Errors
/// 400 if matching the filters' regular expressions exceeds the limit on computation.
fn selects_within_budget(
    filters: &Filters,
    node: &str,
    services: &[Arc<ServiceRow>],
) -> Result<bool, HttpError> {
    let budget = Budget::default();
    let is_selected = selects(filters, node, services, &budget);
    if budget.is_exceeded() {
        Err(FilterError::TooCostly.into())
    } else {
        Ok(is_selected)
    }
}

fn selects(filters: &Filters, node: &str, services: &[Arc<ServiceRow>], budget: &Budget) -> bool {
    if let Some(node_pattern) = &filters.node
        && !node_pattern.is_match(node, budget)
    {
        return false;
    }
    let Some(service_pattern) = &filters.service else {
        return true;
    };
    services.iter().any(|row| {
        if !service_pattern.is_match(row.service.as_str(), budget) {
            return false;
        }
        let Some(tag_pattern) = &filters.tag else {
            return true;
        };
        let tags = row.tags.as_deref().unwrap_or_default();
        tags.iter().any(|tag| tag_pattern.is_match(tag, budget))
    })
}

/// Compiles one filter of an event. An empty string means that there is no filter.
///
/// Source: Consul's behaviour, as recorded in transcripts/event/more.txt, for the error message.
fn compile_filter(kind: &str, text: &str) -> Result<Option<Pattern>, HttpError> {
    if text.is_empty() {
        return Ok(None);
    }
    Pattern::new(text).map(Some).map_err(|error| match error {
        FilterError::Regex { why, .. } => {
            HttpError::rejected(format!("Invalid {kind} filter: {why}"))
        }
        other => other.into(),
    })
}

/// `GET /v1/event/list`. Blocking queries use a pseudo-index that is derived from the newest
/// event's id, so it can decrease as well as increase.
pub async fn list(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let name = call.params.get("name");
    // For a blocking query: the index that the client has already seen, and when to stop waiting.
    let blocking = options
        .read
        .wait
        .map(|wait| (wait.index.0, Instant::now() + wait.max));
    let mut changes = api.events.0.subscribe();
    let (events, is_filtered) = loop {
        changes.mark_unchanged();
        let permissions = access::permissions(&api, &call.caller).await?;
        // Operators derive policies from the permissions that each token has used, so count this
        // read. Without a `name`, it is a read of all events.
        let used_permission = if name.is_empty() {
            Resource::Event.read(name).and_below()
        } else {
            Resource::Event.read(name)
        };
        permissions.count(used_permission);
        let mut events = api.events.list(name);
        let visible = RowFilter::new(&permissions);
        events.retain(|event| visible.shows(Resource::Event, &event.name));
        let is_filtered = visible.is_filtered();
        let Some((seen_index, deadline)) = blocking else {
            break (events, is_filtered);
        };
        if pseudo_index(&events) != seen_index {
            break (events, is_filtered);
        }
        let permissions_change =
            access::permissions_change(api.clone(), call.caller.clone(), permissions.clone());
        let has_changed = api
            .lifecycle
            .changed(deadline, &mut changes, permissions_change)
            .await;
        if !has_changed {
            break (events, is_filtered);
        }
    };
    let index = HeaderValue::from(pseudo_index(&events));
    let reply = Reply::json(&events, api.layout(&call.params)).with(INDEX, index);
    Ok(mark_filtered(reply, is_filtered))
}

/// Computes the index of an event list: the XOR of the two halves of the newest event's UUID.
///
/// Source: Consul 2.1 documentation, "Event HTTP API".
fn pseudo_index(events: &[UserEvent]) -> u64 {
    let newest = events
        .last()
        .and_then(|event| event.id.parse::<uuid::Uuid>().ok());
    newest.map_or(INDEX_NONE, |id| {
        let (high, low) = id.as_u64_pair();
        high ^ low
    })
}

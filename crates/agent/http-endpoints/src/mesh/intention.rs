//! `/v1/connect/intentions`, where an intention is addressed by its source and destination or by
//! its legacy id, and `/v1/agent/connect/authorize`.
//!
//! An intention says whether one service may call another. It is stored as one source in the
//! `service-intentions` configuration entry of its destination, so these handlers read and write
//! such entries. `Intention::shown` converts an intention to the form that the API returns.
//!
//! Source: recordings intention/basic, agent/node.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;
use tribune_api::decode::parse::shown;
use tribune_api::json::{recode, to_json};
use tribune_api::time::GoTime;
use tribune_base::clock::wall_ms;
use tribune_base::entropy::random_uuid;
use tribune_http_api::filter::{filter, with_matching};
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, access, lookup};
use tribune_http_server::Reply;
use tribune_mesh_model::codec::{self, Decoder, Field as _};
use tribune_mesh_model::identity::ServiceIdentity;
use tribune_mesh_model::intention::ApiIntention;
use tribune_mesh_model::{EntryTables, kind};
use tribune_mesh_rules::intention::{self, Intention};
use tribune_mesh_rules::write::{EntryWrite, IntentionWrite};
use tribune_operations::mesh::NAMES_MAX;
use tribune_ordering::Order as _;
use tribune_state::acl::{Resource, is_uuid};
use tribune_state::config_entry::EntryQuery;
use tribune_state::filter::Model;
use tribune_state::query;

use super::{DECODE_FAILED, Entries, body, reply, sent, write};

const NOT_AN_ID: &str = "failed config entry lookup: index error: UUID must be 36 characters";

/// The fields that a filter can select.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Selectors {
    #[serde(rename = "ID")]
    id: String,
    description: String,
    #[serde(rename = "SourceNS")]
    source_ns: String,
    source_name: String,
    #[serde(rename = "DestinationNS")]
    destination_ns: String,
    destination_name: String,
    source_peer: String,
    source_type: String,
    action: String,
    meta: BTreeMap<String, String>,
    precedence: i64,
}

static MODEL: Model = Model::new::<Selectors>("intention", |name| vec![name]);

pub async fn list(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let filter = require_enabled(&api)
        .and_then(|()| filter(&call, &MODEL))
        .map_err(HttpError::with_meta)?;
    let found = Entries::read(&api, &call, EntryQuery::List(kind::INTENTIONS.to_owned())).await?;
    found.reply_with(|rows, memory| {
        let ranked = rows
            .iter()
            .flat_map(Intention::of_row)
            .map(|intention| (intention.rank(), intention.shown()));
        with_matching(
            filter,
            ranked,
            |(_, shown)| recode::<Selectors>(shown),
            |matching| memory.list(matching),
        )?
    })
}

pub async fn create(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let sent = sent_intention(&mut call).await?;
    if !sent.id.is_empty() {
        return Err(HttpError::rejected(
            "ID must be empty when creating a new intention",
        ));
    }
    let id = random_uuid().to_string();
    change(&api, &call, IntentionWrite::Put, sent, &id).await
}

/// Reads, updates or deletes the intention whose legacy id is in the path.
pub async fn by_id(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let id = &call.rest_text().to_lowercase();
    match call.method {
        Method::GET if is_uuid(id) => {
            let has_id = |intention: &Intention| intention.source.legacy_id == *id;
            reply_with_first(&api, &call, id, &has_id).await
        }
        Method::GET => Err(HttpError::bad(NOT_AN_ID)),
        _ if !is_uuid(id) => Err(HttpError::rejected(format!(
            "Intention lookup failed: {NOT_AN_ID}"
        ))),
        Method::DELETE => {
            change(
                &api,
                &call,
                IntentionWrite::Delete,
                ApiIntention::default(),
                id,
            )
            .await
        }
        _ => {
            let sent = sent_intention(&mut call).await?;
            change(&api, &call, IntentionWrite::Update, sent, id).await
        }
    }
}

/// Reads, writes or deletes the intention with the given `source` and `destination`.
pub async fn exact(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let (source, destination) = source_and_destination(&call)?;
    // A source in a peered cluster has the form `peer:PEER/SERVICE`.
    let peer = call
        .params
        .get("source")
        .strip_prefix("peer:")
        .and_then(|rest| rest.split('/').next())
        .unwrap_or_default()
        .to_owned();
    let (write, mut sent) = match call.method {
        Method::GET => {
            let is_wanted = |intention: &Intention| {
                intention.source.name == source
                    && intention.source.peer == peer
                    && intention.entry.name.eq_ignore_ascii_case(&destination)
            };
            // To save time, `reply_with_first` parses only the entries whose stored JSON contains
            // `hint`. So quote and escape the source's name as JSON does.
            let hint = json!(source).to_string();
            return reply_with_first(&api, &call, &hint, &is_wanted).await;
        }
        Method::DELETE => (IntentionWrite::Delete, ApiIntention::default()),
        _ => (IntentionWrite::Put, sent_intention(&mut call).await?),
    };
    sent.source_name = source;
    sent.destination_name = destination;
    if !peer.is_empty() {
        sent.source_peer = peer;
    }
    let no_legacy_id = "";
    change(&api, &call, write, sent, no_legacy_id).await
}

/// Responds with the first intention that `is_wanted` accepts. To save time, only the entries whose
/// JSON contains `hint` are parsed.
async fn reply_with_first(
    api: &Api,
    call: &Call,
    hint: &str,
    is_wanted: &(dyn Fn(&Intention) -> bool + Sync),
) -> Result<Reply, HttpError> {
    require_enabled(api)?;
    let mut found = Entries::read(api, call, EntryQuery::List(kind::INTENTIONS.to_owned())).await?;
    found.rows.retain(|row| row.json.expose().contains(hint));
    let intention = found
        .rows
        .iter()
        .flat_map(Intention::of_row)
        .find(is_wanted);
    let intention =
        intention.ok_or_else(|| HttpError::new(StatusCode::NOT_FOUND, "Intention not found"))?;
    found.reply(&intention.shown())
}

/// Writes or deletes an intention. `id` is empty if the request addresses the intention by its
/// source and destination.
async fn change(
    api: &Api,
    call: &Call,
    kind: IntentionWrite,
    mut sent: ApiIntention,
    id: &str,
) -> Result<Reply, HttpError> {
    require_enabled(api)?;
    // Only intentions that are written by their legacy id get a creation and an update time.
    let is_by_legacy_id = !id.is_empty();
    let now = if is_by_legacy_id {
        GoTime::from_unix_ms(wall_ms()).to_string()
    } else {
        String::new()
    };
    sent.id = id.to_owned();
    sent.created_at = now.clone();
    sent.updated_at = now;
    call.notes.name("source", &sent.source_name);
    call.notes.name("destination", &sent.destination_name);
    call.notes.name("action", sent.action.as_str());
    let needs_jwt = sent
        .permissions
        .iter()
        .any(|permission| permission.jwt.is_set());
    if needs_jwt {
        return Err(HttpError::rejected(
            "Tribune cannot verify a JWT in the mesh",
        ));
    }
    let json = codec::encode(&sent).to_string();
    // The decoded intention takes much more memory than its JSON, and many writes may be queued,
    // so free it before waiting.
    drop(sent);
    write(api, call, EntryWrite::Intention(kind, json)).await?;
    let response = if is_by_legacy_id && kind != IntentionWrite::Delete {
        json!({ "ID": id })
    } else {
        true.into()
    };
    Ok(reply(api, call, &response))
}

/// Lists, for each `name` parameter, the intentions from or to that service.
pub async fn matches(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    require_enabled(&api)?;
    let by_source = is_by_source(&call)?;
    let services = requested_services(&call)?;
    let entry_query = EntryQuery::Intentions {
        services: services.clone(),
        by_source,
    };
    let mut found = Entries::read(&api, &call, entry_query).await?;
    found.meta.effective = Some(Options::parse(&call, &api.config)?.read.consistency);
    let is_match = |intention: &Intention, name: &str| {
        if by_source {
            intention.is_from(name)
        } else {
            intention.is_to(name)
        }
    };

    // The query returns an entry once for each name that matches it, so remove the duplicates.
    found.rows.order_by_cached_key(|row| row.key());
    found.rows.dedup_by_key(|row| row.key());
    let names = distinct_names(&call, &services);

    let mut matched = Vec::new();
    let layout = api.layout(&call.params);
    for intention in found.rows.iter().flat_map(Intention::of_row) {
        let match_count = names
            .iter()
            .filter(|(_, name)| is_match(&intention, name))
            .count();
        if match_count == 0 {
            continue;
        }
        let shown = intention.shown();
        // Measure how many bytes the intention adds to the response. There it is nested two levels
        // deep, so wrap it in two arrays to count the indentation of pretty-printed JSON too.
        let json_bytes = match_count * to_json(&[[&shown]], layout).len();
        found.memory.add(match_bytes(&intention, json_bytes))?;
        matched.push((intention, shown));
    }
    matched.order_by_cached_key(|(intention, _)| intention.rank());

    // Group the intentions by requested name. One intention may appear under several names.
    let matches_of = |name: &str| {
        matched
            .iter()
            .filter(|(intention, _)| is_match(intention, name))
            .map(|(_, shown)| shown)
            .collect::<Vec<_>>()
    };
    found.reply(&Matches(
        names
            .iter()
            .map(|(given, name)| (*given, matches_of(name)))
            .collect(),
    ))
}

/// Estimates the memory for a matching intention that adds `json_bytes` to the response.
fn match_bytes(intention: &Intention, json_bytes: usize) -> usize {
    let decoded_bytes = size_of::<(Intention, ApiIntention)>() + intention.source.heap_bytes();
    // The decoded intention and its JSON are each kept in a growing vector that may be half empty,
    // so they can occupy twice their size in memory.
    2 * (decoded_bytes + json_bytes)
}

/// Parses the `by` parameter: true if the names are sources, and false if they are destinations.
fn is_by_source(call: &Call) -> Result<bool, HttpError> {
    match required(call, "by")? {
        "source" => Ok(true),
        "destination" => Ok(false),
        _ => Err(HttpError::rejected(
            "'by' parameter must be one of 'source' or 'destination'",
        )),
    }
}

/// Returns the service of each `name` parameter.
fn requested_services(call: &Call) -> Result<Vec<String>, HttpError> {
    required(call, "name")?;
    let services = call
        .params
        .all("name")
        .map(|name| service_name("name", name))
        .collect::<Result<Vec<_>, _>>()?;
    if services.len() > NAMES_MAX {
        return Err(HttpError::bad(format!(
            "more than {NAMES_MAX} names in one request"
        )));
    }
    Ok(services)
}

/// Pairs each distinct `name` parameter, as it was given, with the service that it names.
/// `services` has one item for each `name` parameter.
fn distinct_names<'a>(call: &'a Call, services: &'a [String]) -> Vec<(&'a str, &'a String)> {
    let mut names = Vec::<(&str, &String)>::new();
    for (given, service) in call.params.all("name").zip(services) {
        if names.iter().all(|(earlier, _)| *earlier != given) {
            names.push((given, service));
        }
    }
    names
}

/// The intentions that match each name, serialized as a JSON object in the order of the request.
struct Matches<'a>(Vec<(&'a str, Vec<&'a ApiIntention>)>);

impl Serialize for Matches<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, intentions)| (name, intentions)))
    }
}

/// Reports whether the intentions allow `source` to connect to `destination`.
pub async fn check(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    require_enabled(&api)?;
    let (source, destination) = source_and_destination(&call)?;
    let source_type = call.params.get("source-type");
    if !["", "consul"].contains(&source_type) {
        return Err(HttpError::rejected(format!(
            "unsupported SourceType: {source_type:?}"
        )));
    }
    let found = Entries::read(&api, &call, of_destination(&destination)).await?;
    let pair = intention::Call {
        source: &source,
        destination: &destination,
    };
    let allowed = match Intention::find(&EntryTables::of(&found.rows), pair) {
        Some(intention) => intention.allows(),
        None => api.mesh().allows_by_default().await?,
    };
    Ok(reply(&api, &call, &json!({ "Allowed": allowed })))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AuthorizeRequest {
    #[serde(rename = "Target")]
    target: String,
    #[serde(rename = "ClientCertURI")]
    client_cert_uri: String,
    /// The serial number is accepted but ignored, because certificates are never revoked.
    #[serde(rename = "ClientCertSerial")]
    _client_cert_serial: String,
}

/// Decides whether a client may connect to a service. The caller has already verified the client's
/// certificate, so only the service name in the certificate's URI matters here.
pub async fn authorize(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    let sent: AuthorizeRequest = sent(&mut call).await?;
    let target = &*sent.target;
    if target.is_empty() {
        return Err(HttpError::bad("Target service must be specified"));
    }
    let client = ServiceIdentity::parse(&sent.client_cert_uri).ok_or(HttpError::bad(
        "ClientCertURI not a valid Connect identifier",
    ))?;
    access::permissions(&api, &call.caller)
        .await?
        .require(Resource::Service.write(target))?;
    require_enabled(&api).map_err(|error| {
        HttpError::rejected(format!("failed getting intention match: {}", error.text))
    })?;
    let rows = lookup::ask(&api, &call.caller, query::entries(of_destination(target))).await?;
    let connection = intention::Call {
        source: &client.service,
        destination: target,
    };
    let (is_authorized, reason) = match Intention::find(&EntryTables::of(&rows), connection) {
        Some(intention) => (intention.allows(), intention.reason()),
        None => (
            api.mesh().allows_by_default().await?,
            "Default behavior configured by ACLs".to_owned(),
        ),
    };
    // Tribune reads the intentions each time, but imitates Consul's `X-Cache` header: `MISS` for
    // the first request, and `HIT` for a repetition.
    let revalidates = false;
    let age_s = 0;
    let cached = api
        .caches
        .reads
        .note(&(&of_destination(target), &call.caller), revalidates);
    let response = json!({ "Authorized": is_authorized, "Reason": reason });
    Ok(cached.put(reply(&api, &call, &response), age_s))
}

/// Builds the query for the entries whose intentions apply to calls to the service `name`.
fn of_destination(name: &str) -> EntryQuery {
    EntryQuery::Related {
        chains: Vec::new(),
        destinations: vec![name.to_owned()],
    }
}

fn source_and_destination(call: &Call) -> Result<(String, String), HttpError> {
    let source = required(call, "source")?;
    let destination = required(call, "destination")?;
    Ok((
        service_name("source", source)?,
        service_name("destination", destination)?,
    ))
}

fn required<'a>(call: &'a Call, name: &str) -> Result<&'a str, HttpError> {
    call.params
        .find(name)
        .ok_or_else(|| HttpError::rejected(format!("required query parameter '{name}' not set")))
}

/// Extracts the service name from `[partition/][namespace/]name`. Tribune has neither partitions
/// nor namespaces, so they are ignored.
fn service_name(parameter: &str, text: &str) -> Result<String, HttpError> {
    if text.matches('/').count() > 2 {
        return Err(HttpError::rejected(format!(
            "{parameter} {text:?} is invalid: input can contain at most two '/'"
        )));
    }
    Ok(text.rsplit('/').next().unwrap_or_default().to_owned())
}

/// Decodes the intention in the request body. An intention for another namespace or partition is
/// rejected, because it would otherwise apply to the service of the same name in the default one.
async fn sent_intention(call: &mut Call) -> Result<ApiIntention, HttpError> {
    let json = body(call, DECODE_FAILED).await?;
    let refused =
        |message: String| Err(HttpError::bad(format!("{DECODE_FAILED}: json: {message}")));
    if !json.is_object() && !json.is_null() {
        return refused("the body is not an object".to_owned());
    }
    let mut decoder = Decoder::default();
    let sent: ApiIntention = codec::decode(&json, &mut decoder);
    if let Some(key) = decoder.unknown_keys.first() {
        return refused(format!("unknown field {:?}", shown(&key.path)));
    }
    if let Some(mistake) = decoder.mistakes.first() {
        return refused(mistake.explained());
    }
    let scopes = [
        ("SourceNS", &sent.source_namespace),
        ("DestinationNS", &sent.destination_namespace),
        ("SourcePartition", &sent.source_partition),
        ("DestinationPartition", &sent.destination_partition),
    ];
    let foreign = scopes
        .into_iter()
        .find(|(_, scope)| !["", "default", "*"].contains(&scope.as_str()));
    match foreign.map(|(key, _)| key) {
        Some(key) => Err(HttpError::bad(format!("{key} can only be \"default\""))),
        None => Ok(sent),
    }
}

fn require_enabled(api: &Api) -> Result<(), HttpError> {
    Ok(api.mesh().require_enabled()?)
}

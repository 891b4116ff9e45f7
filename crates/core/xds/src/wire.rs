//! Encodes and decodes the gRPC frames of both xDS variants: delta, and state of the world.
//!
//! xDS is the protocol by which Envoy and gRPC clients subscribe to their configuration. A delta
//! response lists changes, and a state-of-the-world response lists the current resources.
//!
//! Source: Envoy 1.39 documentation, "xDS REST and gRPC protocol"; gRPC, "gRPC over HTTP2".

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;

use crate::messages::{self, DeltaRequest, DiscoveryRequest, StructValue, message};
use crate::snapshot::{Resource, ResourceType};

/// The size limit of a request. Envoy's first request needs 50 kB to list its extensions, and the
/// rest is for resource names.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Names and error messages from a client are shortened to this length.
const TEXT_CHARS_MAX: usize = 1000;
/// A gRPC frame starts with one byte that says whether it is compressed, and four for its length.
const FRAME_HEADER_BYTES: usize = 5;
const NOT_COMPRESSED: u8 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Delta,
    StateOfTheWorld,
}

impl Protocol {
    pub fn of_path(path: &str) -> Option<Protocol> {
        match path.strip_prefix("/envoy.service.discovery.v3.AggregatedDiscoveryService/")? {
            "DeltaAggregatedResources" => Some(Protocol::Delta),
            "StreamAggregatedResources" => Some(Protocol::StateOfTheWorld),
            _ => None,
        }
    }

    /// True if a response removes each resource that it does not list.
    pub(crate) fn lists_all(self, kind: ResourceType) -> bool {
        self == Protocol::StateOfTheWorld && kind.is_root()
    }

    /// Removes the first request from the received bytes. Returns `None` until it is complete.
    ///
    /// # Errors
    /// Fails if the request is too long, compressed or malformed.
    pub fn take_request(self, received: &mut BytesMut) -> Result<Option<Request>, RequestError> {
        let Some(&header) = received.first_chunk::<FRAME_HEADER_BYTES>() else {
            return Ok(None);
        };
        let [compression, length_bytes @ ..] = header;
        let length = u32::from_be_bytes(length_bytes) as usize;
        if compression != NOT_COMPRESSED {
            return Err(RequestError::Compressed);
        } else if length > REQUEST_BYTES_MAX {
            return Err(RequestError::TooLong);
        }
        let frame_bytes = FRAME_HEADER_BYTES + length;
        let Some(body) = received.get(FRAME_HEADER_BYTES..frame_bytes) else {
            return Ok(None);
        };
        let request = match self {
            Protocol::Delta => DeltaRequest::decode(body)?.into(),
            Protocol::StateOfTheWorld => DiscoveryRequest::decode(body)?.into(),
        };
        received.advance(frame_bytes);
        if received.len() < frame_bytes {
            // Copy the remaining bytes into a new buffer, so that an idle stream does not keep the
            // memory of a large request. Do so only if they are fewer than the bytes just decoded.
            // Otherwise, a long queue of small requests would be copied again after each one.
            *received = BytesMut::from(&**received);
        }
        Ok(Some(request))
    }

    /// Encodes a response as one gRPC frame.
    pub fn encode(self, response: Response) -> Bytes {
        let body = match self {
            Protocol::Delta => encode_delta(response),
            Protocol::StateOfTheWorld => encode_state_of_the_world(response),
        };
        frame(&body)
    }
}

fn encode_delta(response: Response) -> Vec<u8> {
    let Response {
        kind,
        nonce,
        resources,
        removed,
    } = response;
    let type_url = kind.url();
    let resources: Vec<_> = resources
        .into_iter()
        .map(|(name, resource)| {
            message!(DeltaResource {
                name,
                version: &resource.version,
                resource: resource.body.clone()
            })
        })
        .collect();
    message!(DeltaResponse {
        type_url,
        nonce,
        resources,
        removed_resources: removed
    })
    .encode_to_vec()
}

fn encode_state_of_the_world(response: Response) -> Vec<u8> {
    let Response {
        kind,
        nonce,
        resources,
        ..
    } = response;
    let type_url = kind.url();
    let resources: Vec<_> = resources
        .into_iter()
        .map(|(_, resource)| resource.body.clone())
        .collect();
    message!(DiscoveryResponse {
        type_url,
        version_info: &nonce,
        nonce,
        resources
    })
    .encode_to_vec()
}

/// Puts the header of a gRPC frame in front of `body`.
pub(crate) fn frame(body: &[u8]) -> Bytes {
    let compression = [NOT_COMPRESSED];
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&compression[..], &length, body].concat().into()
}

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("the request is longer than {REQUEST_BYTES_MAX} bytes")]
    TooLong,
    #[error("the request is compressed, which the agent does not support")]
    Compressed,
    #[error("the stream subscribes to more than {0} resources of one type")]
    TooManyNames(usize),
    #[error("the name of a resource is longer than {0} bytes")]
    LongName(usize),
    #[error(transparent)]
    Malformed(#[from] prost::DecodeError),
}

/// A client's request, in the same form for delta xDS and state-of-the-world xDS.
#[derive(Default)]
pub struct Request {
    /// The client's description of itself, which only the first request of a stream must contain.
    pub node: Option<Node>,
    /// The resource type of the request, or `None` if the agent does not serve that type.
    pub(crate) kind: Option<ResourceType>,
    /// The nonce of the response that this request accepts or rejects.
    pub(crate) nonce: String,
    /// The client's error message, if it rejects the response.
    pub(crate) rejection: Option<String>,
    /// The resource names to add to the subscription. In the state-of-the-world protocol, this is
    /// the complete list.
    pub(crate) subscribe: Vec<String>,
    pub(crate) unsubscribe: Vec<String>,
    /// The name and version of each resource that the client still has from an earlier xDS stream.
    pub(crate) known: Vec<(String, String)>,
}

impl Request {
    /// True if the client has resources from an earlier stream.
    pub fn resumes(&self) -> bool {
        !self.known.is_empty()
    }
}

impl From<DeltaRequest> for Request {
    fn from(sent: DeltaRequest) -> Request {
        Request {
            node: sent.node.map(Node::from),
            kind: ResourceType::of_url(&sent.type_url),
            nonce: sent.response_nonce,
            rejection: sent
                .error_detail
                .map(|detail| without_middle(&detail.message)),
            subscribe: sent.resource_names_subscribe,
            unsubscribe: sent.resource_names_unsubscribe,
            known: sent
                .initial_resource_versions
                .into_iter()
                .map(|pair| (pair.key, pair.value))
                .collect(),
        }
    }
}

impl From<DiscoveryRequest> for Request {
    fn from(sent: DiscoveryRequest) -> Request {
        // A client sets `version_info` once it has accepted a response, perhaps on an earlier
        // connection. In that case, assume that it already has the resources that it names. List
        // them in `known`, with an empty version because the protocol has no version for each
        // resource.
        let known = if sent.version_info.is_empty() {
            Vec::new()
        } else {
            sent.resource_names
                .iter()
                .map(|name| (name.clone(), String::new()))
                .collect()
        };
        Request {
            known,
            node: sent.node.map(Node::from),
            kind: ResourceType::of_url(&sent.type_url),
            nonce: sent.response_nonce,
            rejection: sent
                .error_detail
                .map(|detail| without_middle(&detail.message)),
            subscribe: sent.resource_names,
            unsubscribe: Vec::new(),
        }
    }
}

pub struct Response {
    pub(crate) kind: ResourceType,
    /// Identifies this response. The client repeats it when it accepts or rejects the response.
    pub(crate) nonce: String,
    /// The resources to send, each with its name.
    pub(crate) resources: Vec<(String, Arc<Resource>)>,
    pub(crate) removed: Vec<String>,
}

/// An xDS client's description of itself.
#[derive(Default)]
pub struct Node {
    pub id: String,
    /// The client's user agent, such as `envoy` or `gRPC Go`.
    pub program: String,
    pub zone: String,
    /// The ACL token from the node's metadata. gRPC's bootstrap file has no other place for a
    /// token.
    pub token: String,
    /// The services whose clusters an Envoy outside the mesh wants. An empty list means all
    /// services.
    pub services: Vec<String>,
    /// True if the client's bootstrap file was generated by `connect envoy`.
    pub is_proxy: bool,
}

impl Node {
    pub fn is_grpc(&self) -> bool {
        self.program.to_lowercase().starts_with("grpc")
    }
}

impl From<messages::Node> for Node {
    fn from(sent: messages::Node) -> Node {
        let fields = sent.metadata.unwrap_or_default().fields;
        let metadata = |name| {
            fields
                .iter()
                .find(|field| field.key == name)?
                .value
                .as_ref()
        };
        let text = |value: &StructValue| shortened(&value.string_value);
        let services = metadata("services").map(|value| match &value.list_value {
            Some(list) => list.values.iter().map(text).collect(),
            None => vec![text(value)],
        });
        Node {
            id: shortened(&sent.id),
            program: shortened(&sent.user_agent_name),
            zone: shortened(&sent.locality.unwrap_or_default().zone),
            token: metadata("token").map(text).unwrap_or_default(),
            // Recognise a sidecar or gateway by the node metadata from its bootstrap file: it has a
            // `namespace`, but no `services`. Other xDS clients, such as gRPC applications,
            // normally lack that combination.
            is_proxy: metadata("namespace").is_some() && services.is_none(),
            services: services.unwrap_or_default(),
        }
    }
}

/// Cuts a client's text off after `TEXT_CHARS_MAX` characters.
fn shortened(text: &str) -> String {
    text.trim_end().chars().take(TEXT_CHARS_MAX).collect()
}

/// Shortens a client's error message by cutting out its middle. Envoy starts with the name of the
/// rejected resource, may print the whole resource, and ends with the reason.
fn without_middle(text: &str) -> String {
    let mut line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if line.len() > TEXT_CHARS_MAX {
        let start = line.floor_char_boundary(TEXT_CHARS_MAX / 4);
        let end = line.floor_char_boundary(line.len() - TEXT_CHARS_MAX / 2);
        line.replace_range(start..end, " ... ");
    }
    line
}

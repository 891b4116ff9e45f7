//! Decodes the response to a Kubernetes *watch*, a request that streams the changes to objects. The
//! server sends one JSON object on each line.
//!
//! Source: Kubernetes 1.34 documentation, "Kubernetes API concepts", on watches and bookmarks.

use std::mem;
use std::time::Duration;

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::error::{KubernetesError, ResponseError};
use crate::json;
use crate::objects::Object;
use crate::request::{RESPONSE_BYTES_MAX, Status};

#[derive(Debug)]
pub(crate) enum Event<T> {
    /// The object is new, or has changed.
    Applied(T),
    Deleted(T),
    /// Reports that the watch has reached a resource version. The object contains nothing else.
    Bookmark(T),
}

impl<T: Object> Event<T> {
    /// Decodes one line of a watch response.
    ///
    /// # Errors
    /// Fails if the line is malformed, or reports an error such as an expired resource version.
    pub fn decode(line: &[u8]) -> Result<Event<T>, KubernetesError> {
        let envelope: Envelope<'_> = serde_json::from_slice(line).map_err(ResponseError::Syntax)?;
        let object = envelope.object.get().as_bytes();
        match envelope.kind {
            EventKind::Added | EventKind::Modified => Ok(Event::Applied(json::decode(object)?)),
            EventKind::Deleted => Ok(Event::Deleted(json::decode(object)?)),
            EventKind::Bookmark => Ok(Event::Bookmark(json::decode(object)?)),
            EventKind::Error => {
                let Status { code, message } = json::decode(object)?;
                Err(KubernetesError::Refused {
                    status: code,
                    message,
                    retry_after: Duration::ZERO,
                })
            }
        }
    }

    /// Returns the resource version from which a later watch can resume after this event.
    pub fn resource_version(&self) -> &str {
        let (Event::Applied(object) | Event::Deleted(object) | Event::Bookmark(object)) = self;
        &object.metadata().resource_version
    }
}

/// An event whose object is not decoded yet, because the object's type depends on the event's kind.
#[derive(Deserialize)]
struct Envelope<'a> {
    #[serde(rename = "type")]
    kind: EventKind,
    #[serde(borrow)]
    object: &'a RawValue,
}

#[derive(Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum EventKind {
    Added,
    Modified,
    Deleted,
    Bookmark,
    #[serde(other)]
    Error,
}

/// Joins the chunks of a response into lines.
#[derive(Default)]
pub(crate) struct LineBuffer {
    /// The start of a line whose newline has not arrived yet.
    unfinished: Vec<u8>,
}

impl LineBuffer {
    /// Returns the lines that this chunk completes. A line that reaches `RESPONSE_BYTES_MAX` is cut
    /// off, and then fails to decode.
    pub fn push(&mut self, chunk: &[u8]) -> Vec<Vec<u8>> {
        let mut lines = Vec::new();
        for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.unfinished.extend_from_slice(piece);
            if piece.ends_with(b"\n") || self.unfinished.len() >= RESPONSE_BYTES_MAX {
                lines.push(mem::take(&mut self.unfinished));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::objects::Service;

    fn decode(kind: &str, object: &str) -> Result<Event<Service>, KubernetesError> {
        Event::decode(format!("{{\"type\": \"{kind}\", \"object\": {object}}}\r\n").as_bytes())
    }

    #[test]
    fn each_kind_of_event_carries_its_resource_version() {
        let object = r#"{"kind": "Service", "metadata": {"resourceVersion": "12"}}"#;
        let events = ["ADDED", "MODIFIED", "DELETED", "BOOKMARK"].map(|kind| {
            let event = decode(kind, object).unwrap();
            assert_eq!(event.resource_version(), "12");
            event
        });
        use Event::{Applied, Bookmark, Deleted};
        assert!(matches!(
            events,
            [Applied(_), Applied(_), Deleted(_), Bookmark(_)]
        ));
    }

    #[test]
    fn an_expired_resource_version_is_recognised() {
        let status = r#"{"kind": "Status", "metadata": {}, "status": "Failure",
            "message": "too old", "reason": "Expired", "code": 410}"#;
        let error = decode("ERROR", status).unwrap_err();
        assert!(error.is_expired() && !error.is_misconfiguration());
        assert_eq!(
            error.to_string(),
            "Kubernetes' API server answered 410: too old"
        );
    }

    #[test]
    fn a_line_that_is_not_an_event_is_an_error() {
        for line in ["<html>", "{}", r#"{"type": "ADDED", "object": []}"#] {
            let result = Event::<Service>::decode(line.as_bytes());
            assert!(
                matches!(result, Err(KubernetesError::Unreachable(_))),
                "{line}"
            );
        }
    }

    proptest! {
        #[test]
        fn lines_do_not_depend_on_how_the_response_is_chunked(
            lines in prop::collection::vec("[a-zé{}\r]{0,8}\n", 0..6),
            unfinished in "[a-z]{0,4}",
            chunk_bytes in 1_usize..20,
        ) {
            let response = lines.concat() + &unfinished;
            let mut buffer = LineBuffer::default();
            let chunks = response.as_bytes().chunks(chunk_bytes);
            let read: Vec<Vec<u8>> = chunks.flat_map(|chunk| buffer.push(chunk)).collect();
            prop_assert_eq!(read, Vec::from_iter(lines.into_iter().map(String::into_bytes)));
        }
    }
}

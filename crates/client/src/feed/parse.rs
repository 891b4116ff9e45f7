//! Splits a stream into server-sent events. An event consists of `field: value` lines, and ends
//! with an empty line.
//!
//! Source: HTML Living Standard, 9.2.6 "Interpreting an event stream".

/// A server-sent event whose data has not been decoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawEvent {
    pub name: String,
    pub id: Option<String>,
    pub data: String,
}

/// Buffers the chunks of a stream until they contain a complete event.
#[derive(Debug, Default)]
pub struct Parser {
    bytes: Vec<u8>,
    /// The offset in `bytes` of the next line. Everything before it has been parsed.
    line_start: usize,
    /// The offset in `bytes` up to which the unparsed part is known to contain no line break.
    searched_until: usize,
    /// The fields of the current event that have arrived so far.
    event: RawEvent,
}

impl Parser {
    /// Appends a chunk of the stream, and drops the bytes that have been parsed.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.line_start);
        self.searched_until -= self.line_start;
        self.line_start = 0;
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the number of buffered bytes that do not belong to a returned event yet.
    pub fn pending_bytes(&self) -> usize {
        self.bytes.len() - self.line_start + self.event.data.len()
    }

    /// Returns the next complete event, or `None` if more bytes are needed.
    pub fn next_event(&mut self) -> Option<RawEvent> {
        loop {
            let unsearched = self.bytes.get(self.searched_until..)?;
            let Some(distance) = unsearched.iter().position(|byte| *byte == b'\n') else {
                self.searched_until = self.bytes.len();
                return None;
            };
            let line_end = self.searched_until + distance;
            let line = String::from_utf8_lossy(self.bytes.get(self.line_start..line_end)?);
            self.line_start = line_end + 1;
            self.searched_until = self.line_start;

            let line = line.trim_end_matches('\r');
            let (field, value) = line.split_once(':').unwrap_or((line, ""));
            let value = value.strip_prefix(' ').unwrap_or(value);
            match field {
                "event" => value.clone_into(&mut self.event.name),
                "id" => self.event.id = Some(value.to_owned()),
                "data" => {
                    if !self.event.data.is_empty() {
                        self.event.data.push('\n');
                    }
                    self.event.data.push_str(value);
                }
                _ if line.is_empty() && !self.event.data.is_empty() => {
                    return Some(std::mem::take(&mut self.event));
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn events(bytes: &[u8], step: usize) -> Vec<RawEvent> {
        let mut parser = Parser::default();
        let mut found = Vec::new();
        for part in bytes.chunks(step) {
            parser.push(part);
            found.extend(std::iter::from_fn(|| parser.next_event()));
        }
        found
    }

    #[test]
    fn several_data_lines_are_joined_by_line_breaks() {
        let found = events(b"data: [1,\ndata: 2]\n\n", 1);
        assert_eq!(found[0].data, "[1,\n2]");
    }

    proptest! {
        #[test]
        fn parts_and_line_ends_do_not_matter(step in 1..50_usize, end in "\r?\n", noise: Vec<u8>) {
            let text = ": a\n\nevent: key\nid: 1\ndata: \"é\"\n\nevent:b\ndata:2\n\ndata: 3\n";
            let event = |name: &str, id: Option<&str>, data: &str| {
                RawEvent { name: name.into(), id: id.map(Into::into), data: data.into() }
            };
            let expected = [event("key", Some("1"), "\"é\""), event("b", None, "2")];
            prop_assert_eq!(events(text.replace('\n', &end).as_bytes(), step), expected);
            prop_assert_eq!(events(&noise, step), events(&noise, 1));
        }
    }
}

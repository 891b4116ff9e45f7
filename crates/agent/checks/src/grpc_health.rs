//! The messages of gRPC's health protocol, and the names of its errors. Two messages of one field
//! each need no generated code.
//! Source: grpc/health/v1/health.proto and statuscodes.md of the gRPC project's documentation;
//! the Protocol Buffers encoding guide.

/// The status of a healthy service.
pub(super) const SERVING: &str = "SERVING";
/// The size of the prefix of each gRPC message: a compression flag and a length of four bytes.
const PREFIX_BYTES: usize = 5;
/// The Protocol Buffers tag of the service name in a request: field 1, length-delimited.
const SERVICE_TAG: u8 = 0x0a;
/// The number of the Protocol Buffers field that holds the status in a response.
const STATUS_FIELD: u64 = 1;
/// The value of the compression flag for a message that is not compressed.
const UNCOMPRESSED: u8 = 0;

// A varint is a number that is written in groups of seven bits, the lowest group first. Each group
// takes one byte, whose highest bit is set if another group follows.
const VARINT_BYTES_MAX: usize = 10;
const GROUP_MASK: u8 = 0x7f;
const MORE_FOLLOWS: u8 = 0x80;

// The wire types of Protocol Buffers, which say how the value of a field is encoded.
const WIRE_VARINT: u64 = 0;
const WIRE_8_BYTES: u64 = 1;
const WIRE_LENGTH_DELIMITED: u64 = 2;
const WIRE_4_BYTES: u64 = 5;

// The gRPC status codes for failures that the health check detects on its own side, such as a
// timeout or a malformed response.
pub(super) const UNKNOWN: u32 = 2;
pub(super) const DEADLINE_EXCEEDED: u32 = 4;
pub(super) const RESOURCE_EXHAUSTED: u32 = 8;
pub(super) const INTERNAL: u32 = 13;
pub(super) const UNAVAILABLE: u32 = 14;

/// Encodes a health check request for a service, including the message prefix.
pub(super) fn encode_request(service: &str) -> Vec<u8> {
    let mut message = Vec::new();
    if !service.is_empty() {
        message.push(SERVICE_TAG);
        write_varint(&mut message, service.len());
        message.extend_from_slice(service.as_bytes());
    }
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[UNCOMPRESSED], &length.to_be_bytes()[..], &message].concat()
}

/// Decodes a health check response, including its prefix, and returns the name of the status.
///
/// # Errors
/// If the response is compressed, incomplete or malformed.
pub(super) fn decode_response(framed: &[u8]) -> Result<&'static str, GrpcError> {
    let malformed = || error(INTERNAL, "malformed answer to the health check");
    let (prefix, message) = framed
        .split_first_chunk::<PREFIX_BYTES>()
        .ok_or_else(malformed)?;
    let [compression, length @ ..] = *prefix;
    if compression != UNCOMPRESSED
        || usize::try_from(u32::from_be_bytes(length)) != Ok(message.len())
    {
        return Err(malformed());
    }
    match read_status(message).ok_or_else(malformed)? {
        1 => Ok(SERVING),
        2 => Ok("NOT_SERVING"),
        3 => Ok("SERVICE_UNKNOWN"),
        _ => Ok("UNKNOWN"),
    }
}

/// Reads the status field of a response, and skips all other fields.
fn read_status(mut message: &[u8]) -> Option<u64> {
    let mut status = 0;
    while !message.is_empty() {
        let tag = read_varint(&mut message)?;
        // A tag holds the wire type in its lowest three bits, and the field's number above them.
        let field = tag >> 3;
        let wire_type = tag & 0b111;
        match (field, wire_type) {
            (STATUS_FIELD, WIRE_VARINT) => status = read_varint(&mut message)?,
            (_, WIRE_VARINT) => {
                read_varint(&mut message)?;
            }
            (_, WIRE_8_BYTES) => message = message.get(8..)?,
            (_, WIRE_LENGTH_DELIMITED) => {
                let length = usize::try_from(read_varint(&mut message)?).ok()?;
                message = message.get(length..)?;
            }
            (_, WIRE_4_BYTES) => message = message.get(4..)?,
            _ => return None,
        }
    }
    Some(status)
}

fn write_varint(out: &mut Vec<u8>, mut value: usize) {
    loop {
        let [lowest_byte, ..] = value.to_le_bytes();
        let group = lowest_byte & GROUP_MASK;
        value >>= 7;
        if value == 0 {
            out.push(group);
            return;
        }
        out.push(group | MORE_FOLLOWS);
    }
}

/// Reads a varint, and advances `bytes` past it.
fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0_u64;
    for position in 0..VARINT_BYTES_MAX {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        let group = u64::from(byte & GROUP_MASK);
        let shift = u32::try_from(position * 7).ok()?;
        value |= group.checked_shl(shift)?;
        if byte & MORE_FOLLOWS == 0 {
            return Some(value);
        }
    }
    None
}

/// A gRPC status other than OK, which is displayed in the same format as in Go's gRPC library.
#[derive(Debug, thiserror::Error)]
#[error("rpc error: code = {} desc = {message}", code_name(*.code))]
pub(super) struct GrpcError {
    code: u32,
    message: String,
}

pub(super) fn error(code: u32, message: &str) -> GrpcError {
    GrpcError {
        code,
        message: message.to_owned(),
    }
}

fn code_name(code: u32) -> &'static str {
    match code {
        1 => "Canceled",
        3 => "InvalidArgument",
        4 => "DeadlineExceeded",
        5 => "NotFound",
        6 => "AlreadyExists",
        7 => "PermissionDenied",
        8 => "ResourceExhausted",
        9 => "FailedPrecondition",
        10 => "Aborted",
        11 => "OutOfRange",
        12 => "Unimplemented",
        13 => "Internal",
        14 => "Unavailable",
        15 => "DataLoss",
        16 => "Unauthenticated",
        _ => "Unknown",
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_bytes_are_those_of_the_protocol() {
        assert_eq!(encode_request(""), [0, 0, 0, 0, 0]);
        assert_eq!(
            encode_request("svc"),
            [0, 0, 0, 0, 5, 0x0a, 3, b's', b'v', b'c']
        );
        let long = encode_request(&"x".repeat(300));
        assert_eq!(&long[..8], [0, 0, 0, 1, 0x2f, 0x0a, 0xac, 0x02]);
        for (framed, expected) in [
            (&[0, 0, 0, 0, 0][..], Some("UNKNOWN")),
            (&[0, 0, 0, 0, 2, 8, 1], Some("SERVING")),
            (&[0, 0, 0, 0, 2, 8, 2], Some("NOT_SERVING")),
            (&[0, 0, 0, 0, 2, 8, 3], Some("SERVICE_UNKNOWN")),
            // An unknown field comes first.
            (&[0, 0, 0, 0, 6, 0x12, 2, b'h', b'i', 8, 1], Some("SERVING")),
            (&[1, 0, 0, 0, 2, 8, 1], None),
            (&[0, 0, 0, 0, 3, 8, 1], None),
            (&[0, 0, 0], None),
        ] {
            assert_eq!(decode_response(framed).ok(), expected, "{framed:?}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_an_answer_or_an_error(bytes: Vec<u8>) {
            let _ = decode_response(&bytes);
            let mut framed = vec![0];
            framed.extend(u32::try_from(bytes.len()).unwrap().to_be_bytes());
            framed.extend(&bytes);
            let _ = decode_response(&framed);
        }

        #[test]
        fn a_question_carries_its_service(service in ".{0,300}") {
            let framed = encode_request(&service);
            prop_assert!(framed.ends_with(service.as_bytes()));
            let length = u32::from_be_bytes(framed[1..5].try_into().unwrap());
            prop_assert_eq!(length, u32::try_from(framed.len() - 5).unwrap());
        }
    }
}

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
/// The largest size of a varint.
const VARINT_BYTES_MAX: usize = 10;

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
        let mut length = service.len();
        while length >= 0x80 {
            message.push(u8::try_from(length & 0x7f).unwrap_or(0) | 0x80);
            length >>= 7;
        }
        message.push(u8::try_from(length).unwrap_or(0));
        message.extend_from_slice(service.as_bytes());
    }
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0], &length.to_be_bytes()[..], &message].concat()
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
    let [flag, length @ ..] = *prefix;
    if flag != 0 || usize::try_from(u32::from_be_bytes(length)) != Ok(message.len()) {
        return Err(malformed());
    }
    match status(message).ok_or_else(malformed)? {
        1 => Ok(SERVING),
        2 => Ok("NOT_SERVING"),
        3 => Ok("SERVICE_UNKNOWN"),
        _ => Ok("UNKNOWN"),
    }
}

/// Reads the status field of a response, and skips all other fields.
fn status(mut message: &[u8]) -> Option<u64> {
    let mut status = 0;
    while !message.is_empty() {
        let tag = varint(&mut message)?;
        let field = tag >> 3;
        let wire_type = tag & 7;
        // The wire types are 0 for a varint, 1 for eight bytes, 2 for a length-delimited value, and
        // 5 for four bytes.
        match (field, wire_type) {
            (STATUS_FIELD, 0) => status = varint(&mut message)?,
            (_, 0) => {
                varint(&mut message)?;
            }
            (_, 1) => message = message.get(8..)?,
            (_, 2) => {
                let length = usize::try_from(varint(&mut message)?).ok()?;
                message = message.get(length..)?;
            }
            (_, 5) => message = message.get(4..)?,
            _ => return None,
        }
    }
    Some(status)
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0_u64;
    for place in 0..VARINT_BYTES_MAX {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(first & 0x7f).checked_shl(u32::try_from(place * 7).ok()?)?;
        if first & 0x80 == 0 {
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

//! The messages of gRPC's health protocol, and the names of its errors. Two messages of one field
//! each need no generated code.
//! Source: grpc/health/v1/health.proto and statuscodes.md of the gRPC project's documentation;
//! the Protocol Buffers encoding guide.

/// The status of a healthy service.
pub(super) const SERVING: &str = "SERVING";
/// Flag and length before each message.
const PREFIX_BYTES: usize = 5;
/// Field 1, length-delimited: the name of a service.
const SERVICE_TAG: u8 = 0x0a;
/// Field 1, varint: the status.
const STATUS_FIELD: u64 = 1;
/// The largest size of a varint.
const VARINT_BYTES_MAX: usize = 10;

/// The framed request.
pub(super) fn question(service: &str) -> Vec<u8> {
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

/// The name of the status in a framed answer.
///
/// # Errors
/// If it is compressed, incomplete, or another message.
pub(super) fn answer(framed: &[u8]) -> Result<&'static str, GrpcError> {
    let malformed = || error(13, "malformed answer to the health check");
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

/// The status field of a message. It skips other fields.
fn status(mut message: &[u8]) -> Option<u64> {
    let mut status = 0;
    while !message.is_empty() {
        let tag = varint(&mut message)?;
        match (tag >> 3, tag & 7) {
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

/// A status other than zero. It prints as in Go's gRPC.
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
        assert_eq!(question(""), [0, 0, 0, 0, 0]);
        assert_eq!(question("svc"), [0, 0, 0, 0, 5, 0x0a, 3, b's', b'v', b'c']);
        let long = question(&"x".repeat(300));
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
            assert_eq!(answer(framed).ok(), expected, "{framed:?}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_an_answer_or_an_error(bytes: Vec<u8>) {
            let _ = answer(&bytes);
            let mut framed = vec![0];
            framed.extend(u32::try_from(bytes.len()).unwrap().to_be_bytes());
            framed.extend(&bytes);
            let _ = answer(&framed);
        }

        #[test]
        fn a_question_carries_its_service(service in ".{0,300}") {
            let framed = question(&service);
            prop_assert!(framed.ends_with(service.as_bytes()));
            let length = u32::from_be_bytes(framed[1..5].try_into().unwrap());
            prop_assert_eq!(length, u32::try_from(framed.len() - 5).unwrap());
        }
    }
}

//! The network coordinate that an answer to a ping carries. Source: recording ack-with-coordinate.

use super::WireError;
use super::msgpack::{Reader, Writer};

pub(crate) const DIMENSIONS: usize = 8;
/// The upper limit of `Coordinate::error`. A new node starts with this value, because it has not
/// measured anything yet.
pub(crate) const ERROR_MAX: f64 = 1.5;
/// The lowest `height` of a coordinate, in seconds.
pub(crate) const HEIGHT_MIN: f64 = 1e-5;
/// The first byte of an encoded coordinate. A MessagePack map of its fields follows.
const VERSION: u8 = 1;
const FIELD_COUNT: usize = 4;
const ENCODED_BYTES: usize = 130;
const UNUSABLE: WireError = WireError::Malformed("a coordinate has another form");

/// A point in a space in which distances predict round-trip times, in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Coordinate {
    pub vec: [f64; DIMENSIONS],
    /// The error of this coordinate's past predictions, as a fraction of the measured times.
    pub error: f64,
    /// An offset that is added to predictions, since real networks are not Euclidean.
    pub adjustment: f64,
    /// The part of the round-trip time that is the same for all destinations.
    pub height: f64,
}

impl Default for Coordinate {
    /// Returns the coordinate of a node that has not measured anything yet.
    fn default() -> Coordinate {
        Coordinate {
            vec: [0.0; DIMENSIONS],
            error: ERROR_MAX,
            adjustment: 0.0,
            height: HEIGHT_MIN,
        }
    }
}

impl Coordinate {
    /// Decodes the payload of an ack.
    ///
    /// # Errors
    /// Fails if the bytes have a different version or layout.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Coordinate, WireError> {
        let rest = bytes.strip_prefix(&[VERSION]).ok_or(UNUSABLE)?;
        let mut coordinate = Coordinate::default();
        Reader::new(rest).record(|key, value| {
            match key {
                "Adjustment" => coordinate.adjustment = value.float()?,
                "Error" => coordinate.error = value.float()?,
                "Height" => coordinate.height = value.float()?,
                "Vec" => {
                    let dimensions = value.array()?;
                    if dimensions != DIMENSIONS {
                        return Err(UNUSABLE);
                    }
                    for part in &mut coordinate.vec {
                        *part = value.float()?;
                    }
                }
                _ => value.skip()?,
            }
            Ok(())
        })?;
        Ok(coordinate)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(ENCODED_BYTES);
        out.push(VERSION);
        let writer = &mut Writer::new(&mut out);
        writer.map(FIELD_COUNT);
        writer.text("Adjustment").float(self.adjustment);
        writer.text("Error").float(self.error);
        writer.text("Height").float(self.height);
        writer.text("Vec").array(DIMENSIONS);
        for part in self.vec {
            writer.float(part);
        }
        out
    }
}

//! The network coordinate that an answer to a ping carries. Source: recording ack-with-coordinate.

use super::WireError;
use super::msgpack::{Reader, Writer};

/// A place in a space whose distances are round trips, in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Coordinate {
    pub vec: [f64; DIMENSIONS],
    /// How wrong its predictions have been, relative to the round trips.
    pub error: f64,
    /// An offset for predictions, since real networks are not Euclidean.
    pub adjustment: f64,
    /// The part of a round trip that is the same to all others.
    pub height: f64,
}

impl Default for Coordinate {
    /// That of a node without measurements.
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
    /// # Errors
    /// If the bytes have another version or form.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Coordinate, WireError> {
        let rest = bytes.strip_prefix(&[VERSION]).ok_or(UNUSABLE)?;
        let mut found = Coordinate::default();
        Reader::new(rest).record(|key, value| {
            match key {
                "Adjustment" => found.adjustment = value.float()?,
                "Error" => found.error = value.float()?,
                "Height" => found.height = value.float()?,
                "Vec" if value.array()? != DIMENSIONS => return Err(UNUSABLE),
                "Vec" => {
                    for part in &mut found.vec {
                        *part = value.float()?;
                    }
                }
                _ => value.skip()?,
            }
            Ok(())
        })?;
        Ok(found)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(ENCODED_BYTES);
        out.push(VERSION);
        let writer = &mut Writer::new(&mut out);
        writer
            .map(4)
            .text("Adjustment")
            .float(self.adjustment)
            .text("Error")
            .float(self.error);
        writer
            .text("Height")
            .float(self.height)
            .text("Vec")
            .array(DIMENSIONS);
        self.vec.iter().for_each(|part| _ = writer.float(*part));
        out
    }
}

pub(crate) const DIMENSIONS: usize = 8;
pub(crate) const ERROR_MAX: f64 = 1.5;
pub(crate) const HEIGHT_MIN: f64 = 1e-5;
const VERSION: u8 = 1;
const ENCODED_BYTES: usize = 130;
const UNUSABLE: WireError = WireError::Malformed("a coordinate has another form");

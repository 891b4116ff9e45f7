//! The codec against recorded bytes, and against any bytes.

//! Orders certificates by ACME (RFC 8555).

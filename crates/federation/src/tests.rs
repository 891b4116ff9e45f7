//! Datacenters whose logs are always committed, driven by hand.

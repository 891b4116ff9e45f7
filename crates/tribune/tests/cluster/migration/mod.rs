//! Servers next to Consul's agents. The suite `tests/programs/migration` runs the real ones.

mod consul_agents;
mod consul_grpc;
mod standby;

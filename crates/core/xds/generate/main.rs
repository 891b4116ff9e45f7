//! Runs prost on the descriptors in the standard input. The argument is the output directory.

use std::io::{Read, stdin};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut bytes = Vec::new();
let folder = std::env::args().nth(1).ok_or("name a directory")?;
    stdin().read_to_end(&mut bytes)?;
    let mut config = prost_build::Config::new();
    // Without `Debug`, no private key can reach a log.
    config.out_dir(folder).bytes([".xds.Any"]).skip_debug(["."]);
    Ok(config.compile_fds(prost::Message::decode(&*bytes)?)?)
}

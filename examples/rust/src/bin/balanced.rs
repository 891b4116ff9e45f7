//! Sends requests to a service. Its healthy instances share them. If one fails, another answers.
//!
//! `cargo run -p tribune-examples --bin balanced -- [service]`

#![forbid(unsafe_code)]
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "it shows what it does"
)]

use std::error::Error;
use std::process::ExitCode;

use tribune_client::{Client, Failure};

const REQUESTS: usize = 4;

#[tokio::main]
async fn main() -> ExitCode {
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<(), Box<dyn Error>> {
    let name = std::env::args()
        .nth(1)
        .unwrap_or_else(|| "my-service".to_string());
    let service = Client::from_env()?.balanced(name);
    for _ in 0..REQUESTS {
        let answer = service.request(get).await?;
        println!("{answer}");
    }
    Ok(())
}

/// A GET changes nothing, so it may be repeated at another instance.
async fn get(address: String) -> Result<String, Failure> {
    let answer = tribune_examples::call(&address)
        .await
        .map_err(Failure::repeatable)?;
    Ok(format!("{address} says {answer:?}"))
}

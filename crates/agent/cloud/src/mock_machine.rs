//! A fake machine for tests, with a temporary home directory. Its environment variables direct
//! every request to a `MockCloud`.

use std::path::PathBuf;

use tempfile::TempDir;
use tribune_config::CloudJoin;

use crate::environment::Environment;
use crate::mock::{MockCloud, MockRequest};
use crate::{SearchLog, search};

pub(crate) struct Machine {
    pub cloud: MockCloud,
    pub environment: Environment,
    pub join: CloudJoin,
    home: TempDir,
}

/// The outcome of one attempt to discover agents' addresses in the mock cloud.
pub(crate) struct Attempt {
    /// The addresses that were found, separated by spaces, or else the error message.
    pub result: String,
    pub warnings: String,
    pub requests: Vec<MockRequest>,
}

impl Machine {
    /// Starts a mock cloud, and adds its URL to the `retry_join` entry as the key `endpoint`.
    pub async fn start(entry: &str) -> Machine {
        let cloud = MockCloud::start().await;
        let home = tempfile::tempdir().unwrap();
        let mut environment = Environment::default();
        environment.set("HOME", home.path().to_str().unwrap());
        for name in [
            "AWS_ENDPOINT_URL",
            "AWS_EC2_METADATA_SERVICE_ENDPOINT",
            "GCE_METADATA_HOST",
            "AZURE_AUTHORITY_HOST",
            "AZURE_POD_IDENTITY_AUTHORITY_HOST",
        ] {
            environment.set(name, &cloud.url);
        }
        let join = CloudJoin::parse(&format!("{entry} endpoint={}", cloud.url)).unwrap();
        Machine {
            cloud,
            environment,
            join,
            home,
        }
    }

    /// Sets environment variables from a string of `NAME=VALUE` pairs that are separated by spaces.
    pub fn export(&mut self, variables: &str) {
        for pair in variables.split_whitespace() {
            let (name, value) = pair.split_once('=').unwrap();
            self.environment.set(name, value);
        }
    }

    pub fn write(&self, path_in_home: &str, content: &str) -> PathBuf {
        let path = self.home.path().join(path_in_home);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, content).unwrap();
        path
    }

    pub fn log(&self) -> SearchLog {
        SearchLog::new(&self.join)
    }

    /// Runs cloud auto-join discovery against the mock cloud, and expects exactly one request for
    /// each of the `responses`. A response that is a number is sent with that HTTP status, and any
    /// other with the status 200.
    pub async fn search(&self, responses: &[&str]) -> Attempt {
        let serving = async {
            let mut requests = Vec::new();
            for response in responses {
                let status = response.parse().unwrap_or(200);
                requests.push(self.cloud.respond(status, response).await);
            }
            requests
        };
        let mut log = self.log();
        let searching = search(&self.join, &self.environment, &mut log);
        let (result, requests) = tokio::join!(searching, serving);
        let result = match result {
            Ok(found) => found.into_iter().collect::<Vec<_>>().join(" "),
            Err(error) => log.explain(error),
        };
        Attempt {
            result,
            warnings: log.warnings.into_iter().collect::<Vec<_>>().join("\n"),
            requests,
        }
    }
}

impl Attempt {
    /// Asserts that the search found the address 10.0.0.1, and logged a warning that contains
    /// `warning`. If `warning` is empty, asserts that there was no warning.
    #[track_caller]
    pub fn assert_found(&self, warning: &str) {
        assert_eq!(self.result, "10.0.0.1", "{}", self.warnings);
        assert!(
            self.warnings.contains(warning),
            "{warning:?} is not in {:?}",
            self.warnings
        );
        assert_eq!(
            self.warnings.is_empty(),
            warning.is_empty(),
            "{}",
            self.warnings
        );
        // The tests use "hush" as the value of secrets, which no warning may show.
        assert!(!self.warnings.contains("hush"), "{}", self.warnings);
    }

    #[track_caller]
    pub fn assert_sent(&self, index: usize, text: &str) {
        let MockRequest { head, body } = &self.requests[index];
        assert!(
            head.contains(text) || body.contains(text),
            "{text:?} is not in {head}{body}"
        );
    }
}

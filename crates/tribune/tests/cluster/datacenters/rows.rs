//! The tokens and the intention whose copies the tests follow.

use super::*;

pub(super) const INTENTION_CHECK: &str = "/v1/connect/intentions/check?source=web&destination=db";

pub(super) fn intend(agent: SocketAddr, action: &str) {
    let path = "/v1/connect/intentions/exact?source=web&destination=db";
    eventually(
        agent,
        "root",
        "PUT",
        path,
        &json!({ "Action": action }).to_string(),
    );
}

pub(super) struct Token {
    pub accessor: String,
    secret: String,
}

impl Token {
    pub fn create(agent: SocketAddr) -> Token {
        let manager = r#"{"Policies":[{"Name":"global-management"}]}"#;
        Token::of(&eventually(agent, "root", "PUT", "/v1/acl/token", manager))
    }

    pub fn of(token: &Value) -> Token {
        let text = |field| token[field].as_str().expect(field).to_owned();
        Token {
            accessor: text("AccessorID"),
            secret: text("SecretID"),
        }
    }

    pub fn delete(&self, agent: SocketAddr) {
        let path = format!("/v1/acl/token/{}", self.accessor);
        send(agent, "root", "DELETE", &path, "")
            .and_then(|it| it.good())
            .expect("it is deleted");
    }

    pub fn works(&self, agent: SocketAddr) -> bool {
        self.is_accepted(agent).expect("a decision")
    }

    pub fn await_state(&self, agent: SocketAddr, works: bool) {
        wait_until_equal("the state of a token", &works, || self.is_accepted(agent))
            .expect("in time");
    }

    fn is_accepted(&self, agent: SocketAddr) -> anyhow::Result<bool> {
        let answer = send(agent, &self.secret, "GET", "/v1/acl/token/self", "")?;
        Ok(answer.status != 403 && answer.good().map(|_| true)?)
    }
}

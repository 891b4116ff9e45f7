//! The settings of access control on this agent, and its own tokens. A token that the API has set
//! wins over that of the configuration, until a reload finds another one there.
//!
//! Source: Consul 2.1 documentation, "ACL parameters", "Agent HTTP API".

use std::collections::HashMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{Notify, watch};
use tribune_client_agent::{DownPolicy, RightsCache};
use tribune_config::RuntimeConfig;
use tribune_disk::private_file;
use tribune_ordering::CollectOrdered as _;
use tribune_state::acl::{
    AclSettings, AgentTokens, Caller, Credential, Resolver, Rights, TokenRules, templates,
};

/// In the data directory, with the fields of Consul's.
pub const TOKENS_FILE: &str = "acl-tokens.json";
/// There too: the secret that the agent has chosen for its node.
const NODE_TOKEN_FILE: &str = "node-token";

/// The name of one of the agent's tokens, as in `acl.tokens`.
#[derive(Clone, Copy, Debug)]
pub struct TokenKind(&'static str);

pub(crate) const FILES: &str = "config_file_service_registration";
const KINDS: [&str; 6] = [
    "default",
    "agent",
    FILES,
    "dns",
    "agent_recovery",
    "replication",
];

impl TokenKind {
    pub fn parse(name: &str) -> Option<TokenKind> {
        let name = match name {
            "acl_token" => "default",
            "acl_agent_token" => "agent",
            "agent_master" | "acl_agent_master_token" => "agent_recovery",
            "acl_replication_token" => "replication",
            name => name,
        };
        KINDS.into_iter().find(|kind| *kind == name).map(TokenKind)
    }

    pub fn name(self) -> &'static str {
        self.0
    }
}

type Secrets = HashMap<String, Credential>;

#[derive(Debug, Default)]
pub struct AgentAccess {
    pub resolver: Arc<Resolver>,
    pub tokens: watch::Sender<AgentTokens>,
    /// A restore waits for this agent to tell the leader which tokens it uses.
    pub report_request: Notify,
    is_server: bool,
    /// With `auto_encrypt.token`: stands in for the tokens `agent` and `dns`.
    node_token: Caller,
    file: Option<PathBuf>,
    /// The secrets from the configuration, and the secrets set through the API.
    secrets: Mutex<(Secrets, Secrets)>,
}

impl AgentAccess {
    /// # Errors
    /// If the file of tokens cannot be read.
    pub fn open(config: &RuntimeConfig) -> io::Result<AgentAccess> {
        let security = &config.security;
        let resolver = Arc::new(Resolver::new(AclSettings {
            is_enabled: security.acl_enabled,
            denies_by_default: security.acl_default_policy == "deny",
            has_key_list_policy: security.acl_key_list_policy,
            datacenter: config.node.datacenter.clone(),
            is_secondary: config.node.primary_datacenter != config.node.datacenter,
            initial_management: configured(config, "initial_management").expose().into(),
            initial_rows: crate::initial_file::read(config)?,
        }));
        let folder = config
            .role
            .data_dir
            .as_ref()
            .filter(|_| security.acl_token_persistence && !config.dev);
        let file = folder.map(|folder| folder.join(TOKENS_FILE));
        let secrets = Mutex::new((
            Secrets::new(),
            file.as_deref().map_or(Ok(Secrets::new()), read)?,
        ));
        let access = AgentAccess {
            resolver,
            is_server: config.role.server,
            node_token: node_token(config)?,
            file,
            secrets,
            ..Self::default()
        };
        access.reload(config).map(|()| access)
    }

    /// # Errors
    /// If the file of tokens cannot be written. Nothing changes then.
    pub fn reload(&self, config: &RuntimeConfig) -> io::Result<()> {
        self.change(|of_config, of_api| {
            // An emptied token hides the configured one only until now.
            of_api.retain(|_, secret| !secret.is_empty());
            for kind in KINDS {
                let secret = configured(config, kind);
                if of_config
                    .insert(kind.to_owned(), secret.clone())
                    .is_some_and(|old| old != secret && !secret.is_empty())
                {
                    of_api.remove(kind);
                }
            }
        })
    }

    /// # Errors
    /// As [`AgentAccess::reload`].
    pub fn set(&self, kind: TokenKind, secret: Credential) -> io::Result<()> {
        self.change(|_, of_api| drop(of_api.insert(kind.0.to_owned(), secret)))
    }

    fn change(&self, change: impl FnOnce(&mut Secrets, &mut Secrets)) -> io::Result<()> {
        let mut secrets = self.secrets.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut of_config, mut of_api) = secrets.clone();
        change(&mut of_config, &mut of_api);
        if let Some(file) = self.file.as_ref().filter(|_| of_api != secrets.1) {
            write(file, &of_api)?;
        }
        let secret = |kind| {
            of_api
                .get(kind)
                .or(of_config.get(kind))
                .map_or("", Credential::expose)
        };
        let [default, agent, files, dns, recovery, replication] =
            KINDS.map(secret).map(Caller::from);
        // A server holds all data anyway, so it needs no token for its own node.
        let agent = if self.is_server && self.resolver.settings.is_enabled {
            Caller::Server
        } else {
            agent.or(&self.node_token)
        };
        let dns = if default.is_anonymous() {
            dns.or(&self.node_token)
        } else {
            dns
        };
        let new = AgentTokens {
            default,
            agent,
            files,
            dns,
            recovery,
            replication,
        };
        self.tokens
            .send_if_modified(|tokens| std::mem::replace(tokens, new.clone()) != new);
        *secrets = (of_config, of_api);
        Ok(())
    }

    pub fn default_token(&self) -> Caller {
        self.tokens.borrow().default.clone()
    }

    pub fn agent_token(&self) -> Caller {
        let tokens = self.tokens.borrow();
        tokens.agent.or(&tokens.default)
    }

    pub fn dns_token(&self) -> Caller {
        let tokens = self.tokens.borrow();
        tokens.dns.or(&tokens.default)
    }

    /// The permissions of the recovery token, if the caller has it.
    pub fn recovery_rights(&self, caller: &Caller, node: &str) -> Option<Rights> {
        let has_it = self.resolver.settings.is_enabled
            && !caller.is_anonymous()
            && *caller == self.tokens.borrow().recovery;
        has_it.then(|| {
            let accessor = format!("agent-recovery:{node}");
            let policies = vec![templates::recovery(node)];
            self.resolver.compile(
                caller,
                TokenRules {
                    accessor,
                    policies,
                    ..TokenRules::none(false)
                },
            )
        })
    }

    /// For a client agent.
    pub fn rights_cache(&self, config: &RuntimeConfig) -> RightsCache {
        let security = &config.security;
        let down_policy = match security.acl_down_policy.as_str() {
            "allow" => DownPolicy::Allow,
            "deny" => DownPolicy::Deny,
            "async-cache" => DownPolicy::AsyncCache,
            _ => DownPolicy::ExtendCache,
        };
        let ttl = security
            .acl_token_ttl
            .min(security.acl_policy_ttl)
            .min(security.acl_role_ttl);
        RightsCache::new(self.resolver.clone(), ttl, down_policy)
    }
}

/// True for a client agent that gets its certificate from the servers.
pub fn has_auto_encrypt(config: &RuntimeConfig) -> bool {
    config.security.gets_certificate && !config.role.server
}

/// An id or a secret, from the random numbers of the operating system.
pub fn new_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

fn configured(config: &RuntimeConfig, kind: &str) -> Credential {
    config
        .settings
        .get::<String>(&format!("acl.tokens.{kind}"))
        .as_str()
        .into()
}

/// It is on the disk before any server learns it, so that no crash can lose it.
fn node_token(config: &RuntimeConfig) -> io::Result<Caller> {
    let may_add_node = !config
        .settings
        .get::<String>("auto_encrypt.token")
        .is_empty();
    let folder = config
        .role
        .data_dir
        .as_ref()
        .filter(|_| may_add_node && has_auto_encrypt(config));
    let Some(file) = folder.map(|folder| folder.join(NODE_TOKEN_FILE)) else {
        return Ok(Caller::Anonymous);
    };
    let unreadable = |why| io::Error::other(format!("cannot read {file:?}: {why}"));
    if let Some(secret) = read_text(&file).map_err(unreadable)? {
        return Ok(secret.trim().into());
    }
    let secret = new_id();
    private_file::write(&file, secret.as_bytes()).map(|()| secret.as_str().into())
}

/// The text of a file with secrets; none if it does not exist.
pub(crate) fn read_text(file: &Path) -> io::Result<Option<String>> {
    let Some(bytes) = private_file::read(file)? else {
        return Ok(None);
    };
    Ok(Some(
        tribune_api::text::read(&bytes)
            .map_err(io::Error::other)?
            .to_string(),
    ))
}

/// Writes the secrets in the order of their kinds.
fn write(file: &Path, secrets: &Secrets) -> io::Result<()> {
    let texts = secrets
        .iter()
        .map(|(kind, secret)| (kind.clone(), secret.expose().to_owned()));
    private_file::write(file, &serde_json::to_vec(&texts.collect_map())?)
}

fn read(file: &Path) -> io::Result<Secrets> {
    // The error of the parser could quote a token.
    let parse = |text: String| {
        serde_json::from_slice(text.as_bytes()).map_err(|_| io::Error::other("it is damaged"))
    };
    let secrets = read_text(file).and_then(|text| text.map_or(Ok(Secrets::new()), parse));
    secrets.map_err(|why| {
        io::Error::other(format!(
            "cannot read {file:?}: {why}. Remove it, and set the tokens again"
        ))
    })
}

//! The state of a datacenter's CA, as input for this crate's decisions. Keys and X.509 parsing stay
//! outside the crate, behind the trait `CertificateReader`.

use std::time::Duration;

use tribune_state::level::LEVEL_EXPIRY;
use tribune_state::mesh_ca::{
    BACKDATING_S, CaLedger, CaRoot, ConnectCommand, LedgerChange, PublicCaRoot,
};
use tribune_state::{Command, View};

/// A datacenter's CA, as one server sees it at one moment.
#[derive(Clone, Copy)]
pub struct CaContext<'a> {
    pub view: &'a View,
    pub reader: &'a dyn CertificateReader,
    pub has_mesh: bool,
    /// How long the certificates that this server signs for services are valid.
    pub service_life: Duration,
    /// How long the certificates that this server signs for client agents are valid.
    pub agent_life: Duration,
    /// The wall clock in seconds since 1970. The clock may be wrong.
    pub now_s: i64,
}

/// Reads certificates in PEM form. The simulator implements this trait without cryptography.
pub trait CertificateReader: Sync {
    fn read(&self, pem: &str) -> Option<CertificateFacts>;
    /// Returns true if the certificate `pem` belongs to the private key of `root`.
    fn is_of_key(&self, root: &CaRoot, pem: &str) -> bool;
}

/// The names in a certificate, and its validity period in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFacts {
    pub subject: String,
    pub issuer: String,
    pub not_before_s: i64,
    pub not_after_s: i64,
}

impl<'a> CaContext<'a> {
    /// Returns the replicated record of what still depends on each CA root.
    pub fn ledger(self) -> &'a CaLedger {
        self.view.connect().ledger()
    }

    /// Returns true once all servers of the datacenter run a version that can store the `CaLedger`.
    /// The ledger records how long each CA root must stay trusted, and which root each other
    /// datacenter has received.
    pub fn has_ledger(self) -> bool {
        self.view.system().level >= LEVEL_EXPIRY
    }

    /// Returns true if the mesh uses this datacenter's own roots, as it does in the primary
    /// datacenter.
    pub fn owns_mesh_roots(self) -> bool {
        self.has_mesh && self.view.mesh_ca().primary.is_none()
    }

    pub(crate) fn is_issued_by(self, pem: &str, root: &PublicCaRoot) -> bool {
        match (self.reader.read(pem), self.reader.read(&root.root_cert)) {
            (Some(facts), Some(root_facts)) => facts.issuer == root_facts.subject,
            _ => false,
        }
    }

    /// Returns true for a certificate that is not valid yet.
    pub fn is_early(self, pem: &str) -> bool {
        self.reader
            .read(pem)
            .is_some_and(|facts| self.now_s < facts.not_before_s)
    }

    /// Returns true if a certificate that this CA issued is in the second half of its lifetime.
    pub(crate) fn is_past_half_life(self, not_before_s: i64, not_after_s: i64) -> bool {
        self.now_s >= made_at_s(not_before_s).midpoint(not_after_s)
    }
}

/// Returns when a certificate was issued. The CA backdates `not_before_s` to allow for clock skew.
pub(crate) fn made_at_s(not_before_s: i64) -> i64 {
    not_before_s.saturating_add_unsigned(BACKDATING_S)
}

/// Returns the Raft command that applies `change` to the `CaLedger`, the replicated record of what
/// still depends on each CA root.
pub fn change_ledger(change: LedgerChange) -> Command {
    Command::Connect(ConnectCommand::ChangeLedger(Box::new(change)))
}

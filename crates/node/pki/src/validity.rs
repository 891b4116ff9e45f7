//! Decides whether an agent may switch to a certificate that a server has just signed. The server
//! dates it by its own clock, which may be wrong.

use super::CertificateInfo;

/// The period in which peers accept a certificate, in seconds since 1970.
#[derive(Clone, Debug)]
pub struct Validity {
    issuer: String,
    not_before_s: i64,
    not_after_s: i64,
}

impl Validity {
    pub fn of(certificate: &CertificateInfo) -> Validity {
        Validity {
            issuer: certificate.issuer.clone(),
            not_before_s: certificate.not_before_s,
            not_after_s: certificate.not_after_s,
        }
    }

    /// A certificate cannot be used before the CA certificate that issued it is valid. So if
    /// `signer` is the issuer, this returns a validity period that starts no earlier than that of
    /// `signer`.
    #[must_use]
    pub fn below(mut self, signer: &CertificateInfo) -> Validity {
        if signer.subject == self.issuer {
            self.not_before_s = self.not_before_s.max(signer.not_before_s);
        }
        self
    }

    pub fn contains(&self, now_s: i64) -> bool {
        (self.not_before_s..self.not_after_s).contains(&now_s)
    }

    fn has_expired(&self, now_s: i64) -> bool {
        self.not_after_s <= now_s
    }
}

/// The error for a new certificate that is not valid according to this machine's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the new certificate {0} by this machine's clock: check the time here and on the servers, \
     and see `tribune status`"
)]
pub struct WrongDate(&'static str);

impl WrongDate {
    pub const EXPIRED: WrongDate = WrongDate("has already expired");
    const EARLY: WrongDate = WrongDate("is not valid yet");
}

/// Stores a new certificate that is not valid yet by this machine's clock, until it becomes valid.
/// If the clock is a few minutes behind, every freshly signed certificate seems to start in the
/// future, so the agent could otherwise never use one.
pub struct EarlyCertificate<T> {
    set_aside: Option<SetAside<T>>,
}

/// A certificate that is kept until it becomes valid.
struct SetAside<T> {
    validity: Validity,
    certificate: T,
}

impl<T> Default for EarlyCertificate<T> {
    fn default() -> Self {
        EarlyCertificate { set_aside: None }
    }
}

impl<T: Clone> EarlyCertificate<T> {
    /// Decides which certificate the agent should use after a server has issued the certificate
    /// `new`.
    ///
    /// Returns `new` if it is valid by this machine's clock. If that clock is behind, a fresh
    /// certificate seems to start in the future, so this type stores it for later. A later call
    /// returns the stored certificate once it has become valid.
    ///
    /// `has_usable_certificate` says whether the agent already has a certificate that it can keep
    /// using. If it has none, `new` is returned as a last resort even though it seems invalid.
    /// Peers will accept it if only this machine's clock is wrong.
    ///
    /// # Errors
    /// Fails if neither `new` nor the stored certificate is valid, and the agent can keep the one
    /// that it is using.
    pub fn choose(
        &mut self,
        new: T,
        validity: Validity,
        now_s: i64,
        has_usable_certificate: bool,
    ) -> Result<T, WrongDate> {
        match self.choose_valid(new.clone(), validity, now_s) {
            Err(_) if !has_usable_certificate => Ok(new),
            chosen => chosen,
        }
    }

    /// Returns the freshly issued certificate `new` if it is valid by this machine's clock.
    ///
    /// If that clock is behind, every fresh certificate seems to start in the future. So this
    /// function stores the one that becomes valid first in `set_aside`, and fails. A later call
    /// returns the stored certificate once it has become valid.
    fn choose_valid(&mut self, new: T, validity: Validity, now_s: i64) -> Result<T, WrongDate> {
        if validity.contains(now_s) {
            self.set_aside = None;
            return Ok(new);
        }

        // `set_aside` may hold a certificate from an earlier call, which was not valid yet and was
        // stored until it would be. Discard it if it has expired. Also discard it if `new` has a
        // different issuer, because the CA has then changed.
        if let Some(old) = &self.set_aside
            && (old.validity.has_expired(now_s) || old.validity.issuer != validity.issuer)
        {
            self.set_aside = None;
        }
        if let Some(old) = self.set_aside.take_if(|old| old.validity.contains(now_s)) {
            return Ok(old.certificate);
        }
        if validity.has_expired(now_s) {
            return Err(WrongDate::EXPIRED);
        }

        let new_starts_first = self
            .set_aside
            .as_ref()
            .is_none_or(|old| validity.not_before_s < old.validity.not_before_s);
        if new_starts_first {
            self.set_aside = Some(SetAside {
                validity,
                certificate: new,
            });
        }
        Err(WrongDate::EARLY)
    }
}

//! Decides whether an agent may switch to a certificate that a server has just signed. The server
//! dates it by its own clock, which may be wrong.

use super::CertificateInfo;

/// The time in which peers accept a certificate, in seconds since 1970.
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

    /// Delays the start until the CA that has signed the certificate is valid too.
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
}

/// A new certificate is not valid by the clock of this machine.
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

/// Holds a certificate that is not valid yet, while the agent keeps asking for a valid one. Without
/// it, an agent whose clock is a few minutes behind would refuse every certificate.
pub struct EarlyCertificate<T>(Option<(Validity, T)>);

impl<T> Default for EarlyCertificate<T> {
    fn default() -> Self {
        EarlyCertificate(None)
    }
}

impl<T: Clone> EarlyCertificate<T> {
    /// Returns the certificate to switch to: the new one if it is valid, or else the held one if
    /// its time has come.
    ///
    /// An agent that has no usable certificate takes the new one whatever its date. It has nothing
    /// to lose, and peers accept that certificate if the wrong clock is this machine's.
    ///
    /// # Errors
    /// If neither is valid, and the agent should keep the certificate that it uses.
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

    /// Fails if neither certificate is valid. The one that starts first is then held.
    fn choose_valid(&mut self, new: T, validity: Validity, now_s: i64) -> Result<T, WrongDate> {
        if validity.contains(now_s) {
            self.0 = None;
            return Ok(new);
        }
        self.0.take_if(|(held, _)| held.not_after_s <= now_s || held.issuer != validity.issuer);
        if let Some((_, certificate)) = self.0.take_if(|(held, _)| held.contains(now_s)) {
            return Ok(certificate);
        }
        if validity.not_after_s <= now_s {
            return Err(WrongDate::EXPIRED);
        }
        if self.0.as_ref().is_none_or(|(held, _)| validity.not_before_s < held.not_before_s) {
            self.0 = Some((validity, new));
        }
        Err(WrongDate::EARLY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The validity of a certificate that lives for 100 seconds.
    fn validity(issuer: &str, start_s: i64) -> Validity {
        Validity { issuer: issuer.to_owned(), not_before_s: start_s, not_after_s: start_s + 100 }
    }

    /// Offers a certificate to an agent that has one, and returns the start of the chosen one.
    fn offer(early: &mut EarlyCertificate<i64>, issuer: &str, [start_s, now_s]: [i64; 2]) -> i64 {
        early.choose(start_s, validity(issuer, start_s), now_s, true).unwrap_or(REFUSED)
    }

    const REFUSED: i64 = -1;

    #[test]
    fn only_a_certificate_that_is_valid_now_is_chosen() {
        let mut early = EarlyCertificate::default();
        assert_eq!(offer(&mut early, "a", [9000, 1000]), REFUSED);
        assert_eq!(offer(&mut early, "a", [900, 1000]), REFUSED);
        assert_eq!(offer(&mut early, "a", [990, 1000]), 990);
    }

    #[test]
    fn a_certificate_is_valid_only_once_its_signer_is() {
        for (case, signer_name, signer_start_s, now_s, expected) in [
            ("at the start", "a", 0, 1000, true),
            ("before the start", "a", 0, 999, false),
            ("after the end", "a", 0, 1101, false),
            ("before the start of its signer", "a", 1050, 1049, false),
            ("at the start of its signer", "a", 1050, 1050, true),
            ("before the start of another CA", "b", 1050, 1049, true),
        ] {
            let signer = CertificateInfo {
                subject: signer_name.to_owned(),
                issuer: "root".to_owned(),
                serial: String::new(),
                not_before_s: signer_start_s,
                not_after_s: 9000,
                uris: Vec::new(),
            };
            assert_eq!(validity("a", 1000).below(&signer).contains(now_s), expected, "{case}");
        }
    }

    #[test]
    fn a_certificate_with_the_wrong_date_is_better_than_none() {
        let mut early = EarlyCertificate::default();
        assert_eq!(early.choose("expired", validity("a", 100), 1000, false), Ok("expired"));
        assert_eq!(early.choose("early", validity("a", 1020), 1000, false), Ok("early"));
        assert_eq!(early.choose("later", validity("a", 1040), 1020, false), Ok("early"));
    }

    #[test]
    fn a_clock_that_stays_behind_only_delays_a_certificate() {
        let mut early = EarlyCertificate::default();
        assert_eq!(offer(&mut early, "a", [9000, 990]), REFUSED);
        assert_eq!(offer(&mut early, "a", [1020, 1000]), REFUSED);
        assert_eq!(offer(&mut early, "a", [1030, 1010]), REFUSED);
        assert_eq!(offer(&mut early, "a", [1040, 1020]), 1020);
    }

    #[test]
    fn a_held_certificate_is_dropped_when_another_ca_signs() {
        let mut early = EarlyCertificate::default();
        assert_eq!(offer(&mut early, "a", [1020, 1000]), REFUSED);
        assert_eq!(offer(&mut early, "b", [1040, 1020]), REFUSED);
    }
}

//! Checks certificates as peers and clients will. A role does not do this when it starts: with a certificate that peers
//! reject, an edge still serves from its disk.

use super::{Findings, sentence};
use identity::files::dates;
use identity::refusal::utc;
use identity::{Authority, CERTIFICATE_LIFE, Identity, Renewal};
use std::path::Path;
use time::OffsetDateTime;
use types::NodeName;

impl Findings {
    /// An identity that cannot be read is a problem that the role's own checks report.
    pub(super) fn check_identity(&mut self, dir: &Path, now: OffsetDateTime) {
        let Ok(identity) = Identity::load(dir) else { return };
        let (begin, end) = (identity.not_before(), identity.not_after());
        if let Err(fault) = identity.check(now) {
            let text = format!("identity: the certificate in {} {fault}; all peers reject it", dir.display());
            self.problems.push(text);
        } else if end - now < (end - begin) * 3 / 7 {
            // A role that runs renews its certificate after two sevenths of its life.
            self.warnings.push(format!(
                "identity: the certificate in {} expires on {}, unless this role reaches a voter before",
                dir.display(),
                utc(end)
            ));
        }
    }

    /// The control plane knows an edge by the name in its certificate, and so do usage records.
    pub(super) fn check_edge_name(&mut self, dir: &Path, name: &NodeName) {
        let Ok(identity) = Identity::load(dir) else { return };
        let found = &identity.name().name;
        if found != name {
            let dir = dir.display();
            self.problems.push(format!(
                "name: is {name}, but the certificate in {dir} is for {found}; fix `name` or `identity`"
            ));
        }
    }

    /// The certificate that clients see.
    pub(super) fn check_public(&mut self, path: &Path, now: OffsetDateTime) {
        let Some((begin, end)) = dates(path) else { return };
        let (path, until) = (path.display(), utc(end));
        if end <= now {
            self.problems.push(format!("tls.certificate: {path} expired on {until}; clients reject it"));
        } else if now < begin {
            let text =
                format!("tls.certificate: {path} is not valid before {}; clients reject it", utc(begin));
            self.problems.push(text);
        } else if identity::ends_soon(begin, end, now) {
            self.warnings.push(format!("tls.certificate: {path} expires on {until}; replace it in time"));
        }
    }

    /// Whether other processes would accept what this voter signs.
    pub(super) fn check_authority(&mut self, dir: &Path, identity: &Path, now: OffsetDateTime) {
        // The voter copies the CA to an empty directory. To open it would create another one there.
        if !Authority::is_in(dir) {
            return;
        }
        let Ok(identity) = Identity::load(identity) else { return };
        let Ok(authority) = Authority::open(dir, &identity.name().cluster, now) else { return };
        let signed = || {
            let renewal = Renewal::begin()?;
            let signed = authority.sign_request(identity.name(), renewal.request(), CERTIFICATE_LIFE, now)?;
            renewal.finish(&identity, &signed, now)?;
            anyhow::Ok(())
        };
        if let Err(error) = signed() {
            let (dir, why) = (dir.display(), sentence(error));
            self.problems.push(format!(
                "authority: {dir} is not the CA that `identity` trusts, so nobody would accept what this voter \
                 signs: {why}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use time::Duration;

    #[test]
    fn bad_certificates_are_named_before_peers_refuse_them() {
        let (dir, now) = (tempfile::tempdir().unwrap(), OffsetDateTime::now_utc());
        let (ours, theirs) = (dir.path().join("ours"), dir.path().join("theirs"));
        let [authority, _] = [&ours, &theirs].map(|dir| Authority::open(dir, "c1", now).unwrap());
        let identity = dir.path().join("identity");
        let name = "spiffe://c1/us-east/edge/e1".parse().unwrap();
        authority.issue(&name, &identity, Duration::days(7), now).unwrap();
        let found = |check: &dyn Fn(&mut Findings)| {
            let mut findings = Findings::default();
            check(&mut findings);
            let Findings { problems, warnings } = findings;
            (problems.join("\n"), warnings.join("\n"))
        };
        let none = (String::new(), String::new());
        let at = |days| found(&|findings| findings.check_identity(&identity, now + Duration::days(days)));
        assert_eq!(at(1), none);
        assert!(at(5).1.contains("expires on"), "{:?}", at(5));
        assert!(at(8).0.contains("expired on"), "{:?}", at(8));

        let named =
            |name: &str| found(&|findings| findings.check_edge_name(&identity, &name.parse().unwrap()));
        assert_eq!(named("e1"), none);
        assert!(named("e2").0.contains("is e2, but"), "{:?}", named("e2"));

        let signs = |dir: &Path| found(&|findings| findings.check_authority(dir, &identity, now));
        assert_eq!(signs(&ours), none);
        assert!(signs(&theirs).0.contains("is not the CA"), "{:?}", signs(&theirs));
        let empty = dir.path().join("empty");
        assert_eq!(signs(&empty), none);
        assert!(!empty.exists(), "a check creates no CA");

        let public = dir.path().join("public");
        authority.issue_public(&["api.example"], &[], &public, Duration::days(70), now).unwrap();
        let at = |days| {
            found(&|findings| findings.check_public(&public.join("cert.pem"), now + Duration::days(days)))
        };
        assert_eq!(at(50), none);
        assert!(at(65).1.contains("expires on"), "{:?}", at(65));
        assert!(at(71).0.contains("expired on"), "{:?}", at(71));
    }
}

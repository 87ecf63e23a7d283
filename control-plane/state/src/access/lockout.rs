//! Keeps two admins while approvals are required. With one, nobody could approve a new admin or the end of the rule.
//!
//! The voter that receives an order checks this, and no voter does when it applies its log. So this may get stricter.

use super::Access;
use types::NodeName;
use types::access::{Grant, Holder, Level, Order, Record};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Lockout {
    #[error(
        "approvals need two admins whose access does not expire, and {0} is one of the last; \
         invite another admin first, or run `rhumb access approval off`"
    )]
    LastApprover(NodeName),
    #[error("approvals need two admins whose access does not expire; invite a second admin first")]
    TooFewAdmins,
}

impl Access {
    /// Judges the order of an invited admin. The holder of the CA key can always become another admin, and needs no check.
    pub fn check_lockout(&self, order: &Order) -> Result<(), Lockout> {
        let lasting = Vec::from_iter(self.records().filter_map(|record| match record {
            Record::Operator(it) if it.level == Level::Admin && it.until_unix_ms.is_none() => Some(&it.name),
            _ => None,
        }));
        let leaving = match (order, self.approval_policy()) {
            (Order::RequireApproval(Some(_)), None) if lasting.len() < 2 => {
                return Err(Lockout::TooFewAdmins);
            }
            (Order::Revoke(Holder::Operator(name)), Some(_)) => name,
            (Order::SetLevel(name, level), Some(_)) if *level < Level::Admin => name,
            (Order::Invite { grant: Grant::Operator { name, level, until_unix_ms }, .. }, Some(_))
                if *level < Level::Admin || until_unix_ms.is_some() =>
            {
                name
            }
            _ => return Ok(()),
        };
        if lasting.contains(&leaving) && lasting.len() <= 2 {
            Err(Lockout::LastApprover(leaving.clone()))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::UnixMs;
    use types::access::{Digest, Operator};

    /// Admins by their names; the access of those that start with `guest` expires.
    fn access(admins: &[&str], needs_approval: bool) -> Access {
        let mut access = Access::default();
        for name in admins {
            access.insert(Record::Operator(Operator {
                name: name.parse().unwrap(),
                level: Level::Admin,
                until_unix_ms: name.starts_with("guest").then_some(UnixMs(9)),
                enrolled_unix_ms: UnixMs(1),
                claim: Digest::default(),
            }));
        }
        if needs_approval {
            access.insert(Record::ApprovalPolicy([].into()));
        }
        access
    }

    #[test]
    fn the_only_other_admin_cannot_be_removed_demoted_or_made_to_expire() {
        let bob = || "bob".parse().unwrap();
        let invite = |level, until_unix_ms| Order::Invite {
            digest: Digest::default(),
            grant: Grant::Operator { name: bob(), level, until_unix_ms },
            seconds: 60,
            uses: 1,
            standing: None,
        };
        for order in [
            Order::Revoke(Holder::Operator(bob())),
            Order::SetLevel(bob(), Level::Operator),
            invite(Level::Viewer, None),
            invite(Level::Admin, Some(UnixMs(9))),
        ] {
            let check = |admins, needs_approval| access(admins, needs_approval).check_lockout(&order);
            assert_eq!(check(&["ada", "bob", "guest"], true), Err(Lockout::LastApprover(bob())), "{order}");
            assert_eq!(check(&["ada", "bob", "eve"], true), Ok(()));
            assert_eq!(check(&["ada", "bob"], false), Ok(()));
        }
        assert_eq!(access(&["ada", "bob"], true).check_lockout(&invite(Level::Admin, None)), Ok(()));
    }

    #[test]
    fn approvals_cannot_rest_on_an_admin_whose_access_expires() {
        let require = Order::RequireApproval(Some([].into()));
        assert_eq!(access(&["ada", "guest"], false).check_lockout(&require), Err(Lockout::TooFewAdmins));
        assert_eq!(access(&["ada", "bob"], false).check_lockout(&require), Ok(()));
    }
}

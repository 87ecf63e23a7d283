//! The rows of the tenant table. Each is a pointer into the snapshot, and is found by the id or name of its resource.

use std::borrow::Borrow;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;
use types::intent::{Key, Policy, Resource, Stored, Tenant};
use types::{KeyId, Owner, PolicyName, TenantName};

macro_rules! rows {
    ($($type:ident: $kind:ident by $field:ident: $by:ident;)*) => {$(
        #[derive(Debug, Clone)]
        pub(super) struct $type(Arc<Stored>);

        impl $type {
            /// Returns `None` for a resource of another kind.
            pub(super) fn from_stored(stored: &Arc<Stored>) -> Option<Self> {
                matches!(stored.resource, Resource::$kind(_)).then(|| Self(stored.clone()))
            }
        }

        impl Deref for $type {
            type Target = $kind;

            fn deref(&self) -> &$kind {
                match &self.0.resource {
                    Resource::$kind(it) => it,
                    _ => unreachable!("`of` accepts only this kind"),
                }
            }
        }

        impl Borrow<$by> for $type {
            fn borrow(&self) -> &$by {
                &self.$field
            }
        }

        impl Hash for $type {
            fn hash<H: Hasher>(&self, state: &mut H) {
                self.$field.hash(state);
            }
        }

        impl PartialEq for $type {
            fn eq(&self, other: &Self) -> bool {
                self.$field == other.$field
            }
        }

        impl Eq for $type {}
    )*};
}

rows! {
    KeyRow: Key by id: KeyId;
    TenantRow: Tenant by name: TenantName;
    PolicyRow: Policy by name: PolicyName;
}

impl TenantRow {
    pub(super) fn stamp(&self, policy: &PolicyRow) -> super::Stamp {
        [self.0.revision, policy.0.revision]
    }

    pub(super) fn last_revision(&self, policy: Option<&PolicyRow>) -> types::intent::Revision {
        policy.map_or(self.0.revision, |policy| policy.0.revision.max(self.0.revision))
    }

    pub(super) fn created(&self) -> types::UnixMs {
        self.0.created_unix_ms
    }

    pub(super) fn owner(&self) -> Owner {
        Owner { tenant: self.name.clone(), created: self.created() }
    }
}

//! The identities in the certificates of services.

use proptest::prelude::*;
use tribune_mesh_model::identity::ServiceIdentity;

proptest! {
    #[test]
    fn an_identity_keeps_any_name(service in ".{1,12}") {
        let identity = ServiceIdentity { service, ..ServiceIdentity::default() };
        prop_assert_eq!(ServiceIdentity::parse(&identity.to_string()), Some(identity));
    }
}

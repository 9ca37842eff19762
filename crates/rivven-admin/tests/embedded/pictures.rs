//! Method that clients may call, as `docs/methods.md` shows it.

use rivven_cluster::identity::Roles;
use rivven_cluster::transport::admission::{Cost, Declaration};
use rivven_cluster::transport::{Rejection, methods};

methods! {
    /// Returns the picture with this name.
    pub(crate) Picture = 0x8030, "shop.picture", Client, 256 => 4 << 20, String => Vec<u8>, Roles::ANY, {
        const DECLARATION: Option<Declaration<String, Vec<u8>>> = Declaration::reads(
            |name| format!("pictures/{name}/"),
            |name, _| Err(Rejection::new("not-granted", format!("this client may not see {name}"))),
            Cost::READ.building(4 << 20),
        );
    };
}

//! Method that runs to its end, as `docs/deploys.md` shows it.

use rivven_cluster::identity::Roles;
use rivven_cluster::transport::methods;

methods! {
    /// Charges a card, and then records the payment.
    pub(crate) Pay = 0x8040, "shop.pay", Client, 256 => 0, String => (), Roles::ANY, {
        const RUNS_TO_END: bool = true;
    };
}

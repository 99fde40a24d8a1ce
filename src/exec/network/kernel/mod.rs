//! The few netlink requests that networks need. Shell. The numbers are those of the kernel's headers in `uapi/linux/`.

mod netlink;

pub(super) mod conntrack;
pub(super) mod links;
pub(super) mod nftables;

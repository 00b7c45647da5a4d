use super::shop::Shop;
use crate::Failure;

pub(super) fn deploy(shop: &mut Shop) -> Result<(), Failure> {
    shop.declared.release += 1;
    shop.apply()
}

pub(super) fn scale(shop: &mut Shop, replicas: u32) -> Result<(), Failure> {
    shop.declared.replicas = replicas;
    shop.apply()
}

pub(super) fn deploy_broken(shop: &mut Shop) -> Result<(), Failure> {
    shop.declared.release += 1;
    shop.declared.broken = true;
    shop.apply_in_vain()?;
    shop.declared.broken = false;
    shop.apply()
}

pub(super) fn undo_and_retry(shop: &mut Shop) -> Result<(), Failure> {
    deploy(shop)?;
    shop.fleet.ok(&["rollout", "undo", "web"])?;
    shop.fleet.ok(&["rollout", "retry", "web"])
}

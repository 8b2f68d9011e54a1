//! Pure. The limit on the watches or the scans of a core, with a reserve so that one token cannot lock the others out.

use crate::base::counts::Counts;

/// Identifies the clients that present the same bearer token. The default stands for those without one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Tenant(pub u64);

#[derive(Clone, Copy)]
pub(crate) struct QuotaLimits {
    /// The places that any tenant may take.
    pub shared: usize,
    /// Further places, for tenants that hold fewer than `per_tenant`.
    pub reserved: usize,
    pub per_tenant: usize,
}

/// Counts the places that each tenant holds.
pub(crate) struct Quota {
    limits: QuotaLimits,
    total: usize,
    held: Counts<Tenant>,
}

impl Quota {
    pub(crate) fn new(limits: QuotaLimits) -> Quota {
        Quota { limits, total: 0, held: Counts::default() }
    }

    pub(crate) fn admits(&self, tenant: Tenant) -> bool {
        self.total < self.limits.shared || self.admits_to_reserve(tenant)
    }

    /// True if the shared places are taken, and the tenant may have a reserved one.
    pub(crate) fn admits_to_reserve(&self, tenant: Tenant) -> bool {
        let limits = self.limits;
        (limits.shared..limits.shared + limits.reserved).contains(&self.total)
            && (self.held.of(tenant) as usize) < limits.per_tenant
    }

    /// Returns the number of places that all tenants hold.
    pub(crate) fn taken(&self) -> usize {
        self.total
    }

    pub(crate) fn acquire(&mut self, tenant: Tenant) {
        self.total += 1;
        self.held.increment(tenant);
    }

    pub(crate) fn release(&mut self, tenant: Tenant) {
        self.total -= 1;
        self.held.decrement(tenant);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_bounded_for_each_tenant_and_in_total() {
        let mut quota = Quota::new(QuotaLimits { shared: 5, reserved: 3, per_tenant: 2 });
        let places = [(1, 5), (2, 2), (3, 1), (4, 0)].map(|(id, count)| (Tenant(id), count));
        for (tenant, count) in places {
            for _ in 0..count {
                assert!(quota.admits(tenant));
                quota.acquire(tenant);
            }
            assert!(!quota.admits(tenant));
        }
        for (tenant, count) in places {
            (0..count).for_each(|_| quota.release(tenant));
        }
        assert!(quota.total == 0 && quota.held.is_empty());
    }
}

//! A measured quantity and its upper bound.

/// Current value and upper bound of a bounded resource, such as a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gauge {
    /// Name of the resource. The unit is bytes if the name says so, otherwise a count.
    pub name: &'static str,
    /// Current value.
    pub value: u64,
    /// Largest allowed value.
    pub bound: u64,
}

impl Gauge {
    /// Builds a gauge from the `(value, bound)` pair with the smallest `bound - value`; `None` if `all` is empty.
    pub fn worst(name: &'static str, all: impl IntoIterator<Item = (u64, u64)>) -> Option<Self> {
        let headroom = |(value, bound): &(u64, u64)| i128::from(*bound) - i128::from(*value);
        let (value, bound) = all.into_iter().min_by_key(headroom)?;
        Some(Self { name, value, bound })
    }

    /// Returns true if the value exceeds the bound.
    pub fn is_over(&self) -> bool {
        self.value > self.bound
    }
}

#[cfg(test)]
mod tests {
    use super::Gauge;

    #[test]
    fn worst_gauge_is_the_one_with_the_smallest_reserve() {
        let worst = Gauge::worst("bytes", [(10, 100), (5, 6), (90, 100)]).expect("there are some");
        assert_eq!(worst, Gauge { name: "bytes", value: 5, bound: 6 });
        assert!(!worst.is_over());
        let over = Gauge::worst("bytes", [(10, 100), (7, 6), (0, 0)]).expect("there are some");
        assert!(over.is_over() && over.value == 7);
        assert_eq!(Gauge::worst("bytes", []), None);
    }
}

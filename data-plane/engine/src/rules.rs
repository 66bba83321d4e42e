//! Lets the simulation of transactions remove one rule of the protocol, to show that it would notice. Other builds have no switch.

#[cfg(test)]
thread_local! {
    /// The rule that this thread ignores.
    pub(crate) static REMOVED: std::cell::Cell<&'static str> = const { std::cell::Cell::new("") };
}

#[cfg(test)]
pub(crate) fn enforces(rule: &str) -> bool {
    REMOVED.get() != rule
}

#[cfg(not(test))]
#[inline(always)]
pub(crate) fn enforces(_rule: &str) -> bool {
    true
}

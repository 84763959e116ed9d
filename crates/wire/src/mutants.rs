//! The faults that tests can plant in this crate; see [`planted`].

planted::mutants! {
    /// A segment counts as proved although its certificate does not fit.
    NOT_PROVED = "not-proved",
    /// A segment that a newer version wrote counts as damaged.
    TOO_NEW_IS_DAMAGE = "too-new-is-damage",
}

//! A cluster of a thousand servers.

use sim::scenarios::a_rack_is_lost;
use sim::trace::Lines;

#[test]
#[ignore = "needs an optimised build"]
fn a_thousand_servers_boot_and_lose_a_rack_within_their_bounds() {
    println!("{}", a_rack_is_lost(1_000, 25, Lines::No).unwrap());
}

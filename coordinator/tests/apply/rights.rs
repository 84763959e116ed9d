//! Rights count in the order in which commands are decided.

use ramkeep_wire::access::{AccessChange, Rights, Scope};

use super::*;

fn by(user: &str) -> Principal {
    Principal { user: Some(user.into()), once: None }
}

fn change(user: Option<&str>, rights: Rights, granted: bool, by: Principal) -> Command {
    let scope = Scope { user: user.map(str::to_owned), table: None };
    let change = AccessChange { scope, rights, granted };
    Command::ChangeAccess { change, by }
}

fn is_denied(outcome: &Result<Applied, Refused>) -> bool {
    matches!(outcome, Err(Refused::Denied { .. }))
}

#[test]
fn a_user_that_lost_a_right_cannot_grant_it_however_soon_it_asks() {
    let mut state = bootstrapped();
    let taken = change(None, Rights::ALL, false, Principal::default());
    decide(&mut state, &taken);
    let again = change(Some("eve"), Rights::ALL, true, by("eve"));
    assert!(is_denied(&state.apply(&again)));
    assert_eq!(state.access().iter().count(), 0);
}

#[test]
fn nobody_drops_a_table_without_the_right_though_it_is_made_just_now() {
    let mut state = bootstrapped();
    up(&mut state, 1);
    let taken = change(None, Rights::ADMIN, false, Principal::default());
    decide(&mut state, &taken);
    let name = "t".to_owned();
    let drops = |by| Command::DropTable { name: "t".into(), by };
    assert_eq!(state.apply(&drops(by("eve"))), Err(Refused::NoSuchTable));
    let makes = |by| Command::CreateTable { name: name.clone(), by };
    assert!(is_denied(&state.apply(&makes(by("eve")))));
    let made = state.apply(&makes(Principal::default()));
    assert_eq!(state.apply(&makes(by("eve"))), made, "finding it takes none");
    assert!(is_denied(&state.apply(&drops(by("eve")))));
}

#[test]
fn what_has_run_is_answered_though_the_right_was_taken_since() {
    let mut state = bootstrapped();
    let client = leased(&mut state, 1);
    let once = once(client, 1);
    let user = Some("bob".into());
    let own = change(None, Rights::ALL, false, Principal { user, once });
    assert_eq!(state.apply(&own), Ok(Applied::Done));
    assert_eq!(state.apply(&own), Ok(Applied::Done));
    assert!(is_denied(&state.apply(&change(None, Rights::ALL, true, by("bob")))));
}

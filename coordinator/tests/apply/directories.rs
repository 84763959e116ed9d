//! The data directories of servers in the state.

use ramkeep_wire::limits::MAX_DIRECTORY_PATH;

use super::*;

#[test]
fn a_directory_is_listed_from_the_crash_of_its_server_until_it_is_back() {
    let mut state = bootstrapped();
    let server = up(&mut state, 1);
    let set = |path: &str| Command::SetDirectory { server, path: path.into() };
    let too_long = state.apply(&set(&"d".repeat(MAX_DIRECTORY_PATH + 1)));
    assert!(matches!(too_long, Err(Refused::Limit(_))), "{too_long:?}");
    decide(&mut state, &set("/data/1"));
    assert_eq!(state.absent_directories(), []);

    crash(&mut state, server);
    assert!(state.apply(&set("/elsewhere")).is_err());
    let mut state = State::from_bytes(&state.to_bytes(), ProtocolVersion::NEWEST).unwrap();
    assert_eq!(state.absent_directories(), [(server, "/data/1".into())]);

    decide(&mut state, &enlist(2, Some(server.0)));
    assert_eq!(state.absent_directories(), []);
}

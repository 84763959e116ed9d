//! Which transport two processes use, and what a hostile peer can do with shared memory.

use std::fs::File;
use std::io::{IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixListener, UnixStream};

use ramkeep_rpc::{Address, Caller, Identity, Link, PollMode, Transport};
use ramkeep_wire::Party;
use ramkeep_wire::envelope::Kind;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};

use crate::common::{Server, TIMEOUT, TRANSPORTS, as_another_user, key, member, server_identity};

/// The offset of the client's ring header in the shared file. It begins with the bytes written.
const CLIENT_HEADER: u64 = 1 << 20;

/// The transport of a new link, after an echo over it that is larger than a ring.
async fn used(address: &Address, identity: &Identity) -> Transport {
    let link = Link::connect(address, identity, Party::NONE, PollMode::Adaptive);
    let caller = Caller::new(link.await.unwrap());
    let payload = b"ramkeep".repeat(100_000);
    assert!(caller.call(Kind::StatusRequest, &payload, TIMEOUT).await == Ok(payload));
    caller.link().transport()
}

fn offering(transport: Transport) -> Server {
    Server::start_as(PollMode::Adaptive, &server_identity(None).with_transport(transport))
}

/// Asks for shared memory as a client does.
fn ask_for_rings(server: &Server) -> Option<(UnixStream, File)> {
    let socket = UnixStream::connect_addr(&server.local_name("shm")).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(&socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty()).unwrap();
    let RecvAncillaryMessage::ScmRights(mut files) = control.drain().next()? else {
        return None;
    };
    Some((socket, files.next()?.into()))
}

#[tokio::test]
async fn the_fastest_transport_that_both_sides_allow_is_used() {
    for offered in TRANSPORTS {
        let server = offering(offered);
        for wanted in TRANSPORTS {
            let identity = member(None).with_transport(wanted);
            assert_eq!(used(&server.address, &identity).await, offered.min(wanted));
        }
    }
}

#[tokio::test]
async fn shared_memory_needs_the_key_as_tcp_does() {
    let server = Server::start_as(PollMode::Never, &server_identity(Some(key(1))));
    assert_eq!(used(&server.address, &member(Some(key(1)))).await, Transport::Shm);
    let wrong = member(Some(key(2)));
    let refused = Link::connect(&server.address, &wrong, Party::NONE, PollMode::Never).await;
    assert!(refused.unwrap_err().is_final());
}

#[tokio::test]
async fn a_peer_that_lies_in_shared_memory_is_disconnected_and_others_are_served() {
    let server = offering(Transport::Shm);
    // The first claims bytes that are no envelope. The others claim more than the ring holds.
    for written in [100, 1 << 20, u64::MAX] {
        let (mut socket, file) = ask_for_rings(&server).unwrap();
        file.write_all_at(&written.to_ne_bytes(), CLIENT_HEADER).unwrap();
        // The server may have closed already.
        let _ = socket.write(&[0]);
        let end = socket.read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(end, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)));
    }
    assert_eq!(used(&server.address, &member(None)).await, Transport::Shm);
}

#[tokio::test]
async fn a_server_that_cannot_give_shared_memory_is_reached_by_a_socket() {
    let server = offering(Transport::Unix);
    let failing = UnixListener::bind_addr(&server.local_name("shm")).unwrap();
    std::thread::spawn(move || drop(failing.accept()));
    assert_eq!(used(&server.address, &member(None)).await, Transport::Unix);
}

#[tokio::test]
async fn a_transport_that_breaks_or_is_silent_is_passed_over() {
    let server = offering(Transport::Tcp);
    let _silent = UnixListener::bind_addr(&server.local_name("shm")).unwrap();
    let breaking = UnixListener::bind_addr(&server.local_name("unix")).unwrap();
    std::thread::spawn(move || drop(breaking.accept()));
    assert_eq!(used(&server.address, &member(None)).await, Transport::Tcp);
}

#[tokio::test]
#[ignore = "needs root"]
async fn another_user_neither_gets_nor_gives_shared_memory() {
    let server = offering(Transport::Shm);
    assert!(as_another_user(|| ask_for_rings(&server)).is_none());
    let server = offering(Transport::Tcp);
    let _squatter = as_another_user(|| UnixListener::bind_addr(&server.local_name("shm")).unwrap());
    assert_eq!(used(&server.address, &member(None)).await, Transport::Tcp);
}

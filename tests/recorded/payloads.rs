//! Reads an envelope with the types of this build, and writes it again.

use std::fmt::Debug;
use std::time::Duration;

use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::checkup::{MemberCheckup, MemberVitals};
use ramkeep_wire::coordinator::{Request, Response};
use ramkeep_wire::data::{self, Items, Op, ResponseItem, ScanBounds, ScanCursor, ScanObject};
use ramkeep_wire::envelope::{self, Envelope, Kind};
use ramkeep_wire::hello::{Hello, Proof, Refusal, Welcome};
use ramkeep_wire::inspect::{InspectRequest, InspectResponse};
use ramkeep_wire::mirror::MirrorReport;
use ramkeep_wire::moves::{Pull, PullReply};
use ramkeep_wire::order::{Order, OrderReply, ServerStatus};
use ramkeep_wire::quota::{QuotaClaim, QuotaHolding};
use ramkeep_wire::replicate::{Replicate, ReplicateAck};
use ramkeep_wire::report::ProcessReport;
use ramkeep_wire::snapshot::{SnapshotRequest, SnapshotResponse};
use ramkeep_wire::standby::{FollowReply, Listing};
use ramkeep_wire::stop::{StopForecast, StopRequest, StopResponse};
use ramkeep_wire::transaction::{Participant, Votes};
use ramkeep_wire::{TableId, postcards};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The envelope's bytes, and the variant of its payload.
pub(crate) fn rewrite(envelope: &Envelope<'_>) -> (Vec<u8>, String) {
    let (payload, variant) = rewrite_payload(envelope.header.kind, envelope.payload);
    let mut bytes = Vec::new();
    envelope::append(&mut bytes, envelope.header, &payload);
    (bytes, variant)
}

fn rewrite_payload(kind: Kind, payload: &[u8]) -> (Vec<u8>, String) {
    let followed = |front: Vec<u8>, rest: &[u8]| [&front, rest].concat();
    match kind {
        Kind::Hello => postcard(payload, |it: &Hello| first_word(&it.from)),
        Kind::Welcome => postcard(payload, |it: &Welcome| first_word(&it.party)),
        Kind::Proof => postcard::<Proof>(payload, first_word),
        Kind::Refusal => postcard::<Refusal>(payload, first_word),
        Kind::DataRequest => data_request(payload),
        Kind::DataResponse => data_response(payload),
        Kind::Replicate => {
            let mut bytes = Vec::new();
            let message = Replicate::read(payload).unwrap();
            message.write(&mut bytes);
            (bytes, format!("{:?} {}", message.kind, message.flags))
        }
        Kind::ReplicateAck => {
            let ack = ReplicateAck::read(payload).unwrap();
            let variant = format!("{:?} {}", ack.status, ack.flags);
            (ack.to_bytes().to_vec(), variant)
        }
        Kind::BackupRequest => postcard::<BackupRequest>(payload, first_word),
        Kind::BackupResponse => {
            let (it, rest) = BackupResponse::read(payload).unwrap();
            (followed(postcards::encode(&it), rest), first_word(&it))
        }
        Kind::CoordinatorRequest => postcard::<Request>(payload, first_word),
        Kind::CoordinatorResponse => postcard(payload, |it: &Response| first_word(&it.answer)),
        Kind::Order => postcard(payload, |it: &Order| first_word(&it.command)),
        Kind::OrderReply => postcard::<OrderReply>(payload, first_word),
        Kind::Group => postcard(payload, |it: &paxos::Envelope| first_word(&it.body)),
        Kind::StatusRequest if !payload.is_empty() => postcard::<TableId>(payload, first_word),
        Kind::StatusResponse => postcard::<ServerStatus>(payload, first_word),
        Kind::ReportResponse => {
            let report = ProcessReport::read(payload).unwrap();
            (report.to_bytes(), first_word(&report))
        }
        Kind::ReportRequest if !payload.is_empty() => postcard::<bool>(payload, first_word),
        Kind::SnapshotRequest => postcard(payload, |it: &SnapshotRequest| first_word(&it.step)),
        Kind::SnapshotResponse => postcard_and_bytes::<SnapshotResponse>(payload),
        Kind::StopRequest => postcard::<StopRequest>(payload, first_word),
        Kind::StopResponse => postcard::<StopResponse>(payload, first_word),
        Kind::StopForecastRequest => postcard::<bool>(payload, first_word),
        Kind::StopForecastResponse => postcard::<Option<StopForecast>>(payload, first_word),
        Kind::Pull => postcard::<Pull>(payload, first_word),
        Kind::PullReply => postcard_and_bytes::<PullReply>(payload),
        Kind::InspectRequest => postcard::<InspectRequest>(payload, first_word),
        Kind::InspectResponse => postcard::<InspectResponse>(payload, first_word),
        Kind::VoteRequest => postcard::<Vec<Participant>>(payload, first_word),
        Kind::VoteResponse => postcard::<Votes>(payload, first_word),
        Kind::Follow => postcard::<Listing>(payload, first_word),
        Kind::FollowReply => postcard::<FollowReply>(payload, first_word),
        Kind::QuotaSurvey => postcard::<Vec<QuotaClaim>>(payload, first_word),
        Kind::QuotaSurveyReply => postcard::<Vec<QuotaHolding>>(payload, first_word),
        Kind::MirrorRequest => postcard::<u64>(payload, first_word),
        Kind::MirrorResponse => postcard::<MirrorReport>(payload, first_word),
        Kind::MemberCheckup => postcard::<MemberCheckup>(payload, first_word),
        Kind::MemberVitals => postcard::<MemberVitals>(payload, first_word),
        Kind::Probe | Kind::ProbeReply => (payload.to_vec(), String::new()),
        // The other kinds have no payload.
        _ => (Vec::new(), String::new()),
    }
}

fn data_response(payload: &[u8]) -> (Vec<u8>, String) {
    let mut bytes = Vec::new();
    let items = response_items(payload);
    items.iter().for_each(|item| item.write(&mut bytes));
    (bytes, first_word(&items[0].status))
}

fn postcard<T: Serialize + DeserializeOwned>(
    payload: &[u8],
    variant: impl Fn(&T) -> String,
) -> (Vec<u8>, String) {
    let value = postcards::decode(payload).unwrap();
    (postcards::encode(&value), variant(&value))
}

fn postcard_and_bytes<T: Serialize + DeserializeOwned + Debug>(
    payload: &[u8],
) -> (Vec<u8>, String) {
    let (value, rest) = postcards::decode_front::<T>(payload).unwrap();
    ([&postcards::encode(&value), rest].concat(), first_word(&value))
}

fn first_word(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}

fn data_request(payload: &[u8]) -> (Vec<u8>, String) {
    let mut items = Items::read(payload).unwrap();
    let mut bytes = Vec::new();
    let mut op = None;
    data::begin_request(&mut bytes, items.lease, items.ack);
    data::set_count(&mut bytes, 0, items.remaining().try_into().unwrap());
    while let Some(item) = items.next_item().unwrap() {
        if item.op == Op::Scan {
            let mut cursor = Vec::new();
            let (bounds, rest) = ScanBounds::read(item.value).unwrap();
            if let Some(bounds) = bounds {
                bounds.write(&mut cursor);
            }
            ScanCursor::read(rest).unwrap().write(&mut cursor);
            assert_eq!(cursor, item.value);
        }
        item.write(&mut bytes);
        op = Some(item.op);
    }
    (bytes, format!("{op:?}"))
}

pub(crate) fn response_items(payload: &[u8]) -> Vec<ResponseItem<'_>> {
    let mut reader = Reader(payload);
    std::iter::from_fn(|| ResponseItem::read(&mut reader).unwrap()).collect()
}

/// A time to live in started hours, which are the same in every run of a test.
pub(crate) fn in_hours(ttl: Duration) -> Duration {
    Duration::from_hours(ttl.as_secs().div_ceil(3600))
}

/// A page of a scan, with each time to live [`in_hours`].
pub(crate) fn page_in_hours(page: &[u8]) -> Vec<u8> {
    let (until, objects) = page.split_at(size_of::<u64>());
    let mut reader = Reader(objects);
    let mut page = until.to_vec();
    while let Some(mut object) = ScanObject::read(&mut reader).unwrap() {
        object.attributes.ttl = object.attributes.ttl.map(in_hours);
        object.write(&mut page);
    }
    page
}

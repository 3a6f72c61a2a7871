//! Tests of the frames between brokers.

use super::*;

fn vote() -> Vote {
    Vote {
        leader_id: leader_id_std::LeaderId {
            term: 9,
            voted_for: 2,
        },
        committed: true,
    }
}

fn body_of(frame: &[u8], kind: Kind) -> Bytes {
    let mut buffer = BytesMut::from(frame);
    let (found, body) = take_frame(&mut buffer).unwrap().unwrap();
    assert_eq!(found, kind);
    assert!(buffer.is_empty());
    body
}

#[test]
fn an_append_request_survives_the_wire() {
    let batch = Batch::new(Bytes::from_static(b"abc"), 2);
    let request = AppendEntriesRequest::<TypeConfig> {
        vote: vote(),
        prev_log_id: Some(LogId::new_term_index(8, 41)),
        leader_commit: None,
        entries: vec![
            Entry {
                log_id: LogId::new_term_index(9, 42),
                payload: EntryPayload::Blank,
            },
            Entry {
                log_id: LogId::new_term_index(9, 43),
                payload: EntryPayload::Normal(batch),
            },
        ],
    };
    let frame = encode_append(&request).unwrap();
    let body = body_of(&frame, Kind::Append);
    let decoded = decode_append(body.clone()).unwrap();
    assert_eq!(decoded.entries, request.entries);
    assert_eq!(decoded.prev_log_id, request.prev_log_id);
    for cut in 0..body.len() {
        assert!(decode_append(body.slice(..cut)).is_err(), "cut at {cut}");
    }
}

#[test]
fn append_results_survive_the_wire() {
    let id = LogId::new_term_index(3, 4);
    for result in [
        Ok(Some(id)),
        Ok(None),
        Err(AppendError::Conflict {
            log_id: id,
            hint: None,
        }),
        Err(AppendError::HigherVote(vote())),
    ] {
        let is_unwatched = result == Ok(Some(id));
        let (answer, mut frame) = (
            AppendAnswer {
                result,
                is_unwatched,
            },
            BytesMut::new(),
        );
        put_append_result(&mut frame, &answer);
        let body = body_of(&frame, Kind::AppendResult);
        assert_eq!(decode_append_result(body).unwrap(), answer);
    }
}

/// Releases up to 0.3.0 have a flag where openraft now has the vote of the leader that transfers.
#[test]
fn a_request_for_a_vote_tells_of_a_transfer_in_one_byte() {
    for is_transfer in [false, true] {
        let last = Some(LogId::new_term_index(9, 42));
        let mut request = openraft::raft::VoteRequest::new(Vote::new(10, 3), last);
        request.leadership_transfer_from = is_transfer.then(vote);
        let body = body_of(&encode_vote(Kind::Vote, &request), Kind::Vote);
        let [term, candidate, last_term, last_index] = [10, 3, 9, 42].map(u64::to_le_bytes);
        let released: [&[u8]; 6] = [
            &term,
            &candidate,
            &[0, 1],
            &last_term,
            &last_index,
            &[u8::from(is_transfer)],
        ];
        assert_eq!(body, released.concat());
        assert_eq!(decode_vote(body, vote()).unwrap(), request);
    }
}

#[test]
fn a_lying_length_is_refused_before_it_is_buffered() {
    let mut buffer = BytesMut::from(&[0xff, 0xff, 0xff, 0xff, 3][..]);
    assert!(take_frame(&mut buffer).is_err());
    let mut unknown = BytesMut::from(&[0, 0, 0, 1, 99][..]);
    assert!(take_frame(&mut unknown).is_err());
    let mut partial = BytesMut::from(&[0, 0, 0, 9, 3][..]);
    assert!(take_frame(&mut partial).unwrap().is_none());
    let mut hello = BytesMut::from(&[0, 1, 0, 0, Kind::Hello as u8][..]);
    assert!(take_frame(&mut hello).is_err());
    let mut append = BytesMut::from(&[0, 1, 0, 0, Kind::Append as u8][..]);
    assert!(take_frame(&mut append).unwrap().is_none());
}

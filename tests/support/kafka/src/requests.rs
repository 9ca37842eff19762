//! Requests that the broker knows, with their versions and handlers.

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    messages::{
        ApiKey, ApiVersionsResponse, RequestHeader, ResponseHeader, api_versions_response::ApiVersion,
    },
    protocol::{Decodable, Encodable, HeaderVersion},
};

use crate::{broker::Broker, classic, consumer, fetch, metadata, offsets, produce};

/// Lowest and highest version of each request. Later versions have other shapes, which no client requires yet.
const VERSIONS: [(ApiKey, i16, i16); 14] = [
    (ApiKey::ApiVersions, 0, 3),
    (ApiKey::Metadata, 1, 12),
    (ApiKey::InitProducerId, 0, 4),
    (ApiKey::Produce, 3, 9),
    (ApiKey::Fetch, 4, 12),
    (ApiKey::ListOffsets, 1, 5),
    (ApiKey::FindCoordinator, 0, 3),
    (ApiKey::OffsetCommit, 2, 9),
    (ApiKey::OffsetFetch, 1, 7),
    (ApiKey::ConsumerGroupHeartbeat, 0, 1),
    (ApiKey::JoinGroup, 0, 5),
    (ApiKey::SyncGroup, 0, 3),
    (ApiKey::Heartbeat, 0, 3),
    (ApiKey::LeaveGroup, 0, 2),
];

/// Executes a request, and returns the frame of its answer, if it has one. An error closes the connection.
pub(crate) async fn answer(broker: &Broker, mut body: Bytes) -> Result<Option<BytesMut>> {
    let mut front = body.clone();
    let number = front.try_get_i16()?;
    let version = front.try_get_i16()?;
    let known = VERSIONS.into_iter().find(|(key, ..)| *key as i16 == number);
    let (key, lowest, highest) = known.with_context(|| format!("request {number} is not supported"))?;
    if key == ApiKey::ApiVersions && version > highest {
        // Every client understands version 0, and then chooses one of the listed versions.
        let refusal = versions().with_error_code(ResponseError::UnsupportedVersion.code());
        return frame(front.try_get_i32()?, 0, &refusal);
    }
    let is_known = (lowest..=highest).contains(&version);
    ensure!(is_known, "version {version} of {key:?} is not supported");
    let header = RequestHeader::decode(&mut body, key.request_header_version(version))?;
    let id = header.correlation_id;
    let client = header.client_id.unwrap_or_default();
    macro_rules! serve {
        ($handler:path $(, $argument:expr)?) => {{
            let request = Decodable::decode(&mut body, version)?;
            frame(id, version, &$handler(broker, request $(, $argument)?).await)
        }};
    }
    match key {
        ApiKey::ApiVersions => frame(id, version, &versions()),
        ApiKey::Metadata => serve!(metadata::describe),
        ApiKey::FindCoordinator => {
            let request = Decodable::decode(&mut body, version)?;
            frame(id, version, &metadata::coordinator(broker, &request))
        }
        ApiKey::InitProducerId => {
            let request = Decodable::decode(&mut body, version)?;
            frame(id, version, &produce::new_producer(&request)?)
        }
        ApiKey::Produce => {
            let request = Decodable::decode(&mut body, version)?;
            let response = produce::produce(broker, &request).await;
            match request.acks {
                0 => Ok(None),
                _ => frame(id, version, &response),
            }
        }
        ApiKey::Fetch => serve!(fetch::fetch),
        ApiKey::ListOffsets => serve!(fetch::list_offsets),
        ApiKey::OffsetCommit => serve!(offsets::commit),
        ApiKey::OffsetFetch => serve!(offsets::fetch),
        ApiKey::ConsumerGroupHeartbeat => serve!(consumer::heartbeat),
        ApiKey::JoinGroup => serve!(classic::join, &client),
        ApiKey::SyncGroup => serve!(classic::sync),
        ApiKey::Heartbeat => serve!(classic::heartbeat),
        ApiKey::LeaveGroup => serve!(classic::leave),
        _ => bail!("{key:?} is not supported"),
    }
}

fn versions() -> ApiVersionsResponse {
    let entry = |(key, lowest, highest)| {
        ApiVersion::default()
            .with_api_key(key as i16)
            .with_min_version(lowest)
            .with_max_version(highest)
    };
    ApiVersionsResponse::default().with_api_keys(VERSIONS.map(entry).into())
}

fn frame<R: Encodable + HeaderVersion>(id: i32, version: i16, response: &R) -> Result<Option<BytesMut>> {
    let mut frame = BytesMut::zeroed(4);
    let header = ResponseHeader::default().with_correlation_id(id);
    header.encode(&mut frame, R::header_version(version))?;
    response.encode(&mut frame, version)?;
    let (mut size, rest) = frame.split_at_mut(4);
    size.put_i32(i32::try_from(rest.len())?);
    Ok(Some(frame))
}

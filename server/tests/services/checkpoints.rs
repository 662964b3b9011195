//! Uploads by a client that does not keep to the protocol, and counts of bytes.

use bytes::Bytes;
use quipu_protocol::chunk_list::{ChunkList, ChunkRef, ChunkSize, Level, MAX_CHUNK_BYTES};
use quipu_protocol::v1::checkpoint_refused::Reason;
use quipu_protocol::v1::checkpoints_client::CheckpointsClient;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::resync_client::ResyncClient;
use quipu_protocol::{Digest, v1};
use tonic::{Code, Status};

use crate::batches::batch;
use crate::node::{LOG, Node, kind, within};

/// A node whose log has the running upload 1.
async fn start() -> Node {
    let node = Node::with_log().await;
    let request = v1::BeginUploadRequest { log: LOG.to_owned(), ..Default::default() };
    within(CheckpointsClient::new(node.channel()).begin_upload(request)).await.expect("begins");
    node
}

fn chunk(data: impl Into<Bytes>) -> v1::Chunk {
    let data = data.into();
    v1::Chunk { hash: Digest::of(&data).to_bytes(), data }
}

/// A list that names `named`, and says that it stands for so many `bytes`.
fn list(level: Level, named: &v1::Chunk, bytes: u64) -> v1::Chunk {
    let entries = vec![ChunkRef { hash: Digest::of(&named.data), bytes }];
    chunk(ChunkList { entries, ..ChunkList::new(level, ChunkSize::default()) }.encode())
}

async fn put(node: &Node, upload: u64, chunks: Vec<v1::Chunk>) -> Result<Vec<u32>, Status> {
    let request = v1::PutChunksRequest { log: LOG.to_owned(), log_id: 0, upload, chunks, writer_epoch: None };
    Ok(within(CheckpointsClient::new(node.channel()).put_chunks(request)).await?.into_inner().missing)
}

async fn commit(node: &Node, root: &v1::Chunk, bytes: u64) -> Result<v1::Checkpoint, Status> {
    let request = v1::CommitCheckpointRequest {
        log: LOG.to_owned(),
        log_id: 0,
        upload: 1,
        bytes,
        root: root.hash.clone(),
        writer_epoch: None,
    };
    loop {
        let answer = within(CheckpointsClient::new(node.channel()).commit_checkpoint(request.clone())).await?;
        if let Some(checkpoint) = answer.into_inner().checkpoint {
            return Ok(checkpoint);
        }
    }
}

fn reason(status: &Status) -> Reason {
    let Kind::CheckpointRefused(refused) = kind(status) else { panic!("{status:?}") };
    refused.reason()
}

#[tokio::test]
async fn invalid_chunk_is_refused_and_not_stored() {
    let (node, good) = (start().await, chunk("state"));
    let invalid = [
        vec![v1::Chunk { data: "other".into(), ..good.clone() }],
        vec![v1::Chunk { hash: good.hash.slice(1..), ..good.clone() }],
        vec![chunk(vec![0; MAX_CHUNK_BYTES + 1])],
        vec![good.clone(); 257],
    ];
    for chunks in invalid {
        assert_eq!(put(&node, 1, chunks).await.expect_err("is refused").code(), Code::InvalidArgument);
    }
    for upload in [0, 2, u64::MAX] {
        assert_eq!(reason(&put(&node, upload, vec![good.clone()]).await.expect_err("is refused")), Reason::Gone);
    }
    let offer = v1::Chunk { data: Bytes::new(), ..good };
    assert_eq!(put(&node, 1, vec![chunk("first"), offer]).await.expect("an answer"), [1]);
}

#[tokio::test]
async fn commit_needs_every_chunk_with_its_size_and_may_be_repeated() {
    let (node, data) = (start().await, chunk("state"));
    let [right, wrong] = [5, 6].map(|bytes| list(Level::List, &data, bytes));
    let (root, root_of_wrong) = (list(Level::Root, &right, 5), list(Level::Root, &wrong, 6));
    put(&node, 1, vec![right.clone(), wrong, root.clone(), root_of_wrong.clone()]).await.expect("are stored");
    assert_eq!(reason(&commit(&node, &root, 5).await.expect_err("is refused")), Reason::ChunkMissing);
    put(&node, 1, vec![data.clone()]).await.expect("is stored");
    for (root, bytes) in [(&root, 6), (&root_of_wrong, 6), (&right, 5), (&data, 5)] {
        assert_eq!(commit(&node, root, bytes).await.expect_err("is refused").code(), Code::InvalidArgument);
    }
    let committed = commit(&node, &root, 5).await.expect("is committed");
    assert_eq!(commit(&node, &root, 5).await.expect("is repeated"), committed);
    assert_eq!(reason(&commit(&node, &root_of_wrong, 6).await.expect_err("is refused")), Reason::Gone);
}

#[tokio::test]
async fn bytes_between_two_offsets_are_those_of_their_batches() {
    let (node, batches) = (Node::with_log().await, [batch(&["a"]), batch(&["b", "c"]), batch(&["dddd"])]);
    for batch in &batches {
        node.append(LOG, batch.clone()).await.expect("is appended");
    }
    let count = async |from, to| {
        let request = v1::CountBytesRequest { log: LOG.to_owned(), log_id: 0, from, to };
        let answer = within(ResyncClient::new(node.channel()).count_bytes(request)).await;
        answer.map(|answer| answer.into_inner().bytes).map_err(|status| status.code())
    };
    let [first, second, third] = batches.map(|batch| batch.len() as u64);
    assert_eq!(
        [count(0, 4).await, count(1, 3).await, count(4, 4).await],
        [Ok(first + second + third), Ok(second), Ok(0)]
    );
    assert_eq!([count(0, 5).await, count(3, 1).await], [Err(Code::OutOfRange), Err(Code::InvalidArgument)]);
}

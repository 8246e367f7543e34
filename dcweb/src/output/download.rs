//! A whole output file as the body of a response, read only as fast as the client takes it.

use super::source::OutputSource;
use crate::error::{HttpError, Result};
use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use hyper::body::Frame;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::mpsc;

const PIECE_BYTES: u64 = 1 << 20;

struct Pieces(mpsc::Receiver<Result<Frame<Bytes>>>);

impl hyper::body::Body for Pieces {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>>>> {
        self.0.poll_recv(context)
    }
}

/// Sends the file from `offset` up to its present length. If it cannot be read to there, the connection breaks off.
pub fn respond(source: OutputSource, mut offset: u64) -> Result<Response> {
    let (end, (sender, receiver)) = (source.size()?, mpsc::channel(1));
    let length = end.saturating_sub(offset).to_string();
    let send_pieces = move || {
        while offset < end {
            let piece =
                source.read(offset, PIECE_BYTES.min(end - offset)).and_then(|piece| match piece.len() {
                    0 => Err(HttpError::not_found("the file was truncated")),
                    _ => Ok(piece),
                });
            offset = match &piece {
                Ok(bytes) => offset + bytes.len() as u64,
                Err(_) => end,
            };
            if sender.blocking_send(piece.map(|piece| Frame::data(piece.into()))).is_err() {
                break;
            }
        }
    };
    std::thread::Builder::new().spawn(send_pieces).map_err(HttpError::internal)?;
    let headers = [
        (CONTENT_TYPE, "application/octet-stream"),
        (CONTENT_DISPOSITION, "attachment"),
        (CONTENT_LENGTH, &length),
    ];
    Ok((headers, Body::new(Pieces(receiver))).into_response())
}

//! `daos container send`, `receive` and `promote`.
//!
//! A thread reads or writes the bytes: a tape may take its time, and a client that says nothing for long is taken for dead.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, IsTerminal},
    os::{fd::AsFd, unix::fs::OpenOptionsExt},
    path::Path,
    sync::mpsc::{SyncSender, TrySendError, sync_channel},
    thread,
};

use daos::{
    Client, Epoch, OpenOptions,
    history::{Frame, Received, StreamError, StreamReader, StreamWriter, Traffic},
};
use daos_program::{
    moments::utc,
    output::{Answer, Failure, warn},
};
use daos_xstream::rpc::Status;
use serde_json::json;

use super::{Bar, arguments::Send, explained, snapshot_named};
use crate::daos::{
    Opened,
    arguments::ContainerPath,
    objects::at_path,
    streams::{LOOK_INTERVAL, from_thread, pause},
};

/// Frames between the client and the thread: of up to 24 MiB on the way out, and 17 MiB on the way in. Most have 8 MiB, and 1 MiB.
const FRAMES_OUT: usize = 2;
const FRAMES_IN: usize = 8;
const BUFFER_BYTES: usize = 64 << 10;
/// The largest pipe that Linux gives to everybody.
const PIPE_BYTES: usize = 1 << 20;

/// Standard input or output as a file, without the buffers of the standard library.
fn standard(stream: impl AsFd + IsTerminal, advice: &str) -> Result<File, Failure> {
    if stream.is_terminal() {
        return Err(Failure::new(Status::INVALID.0, format!("a stream is no text; {advice}")));
    }
    // Anything but a pipe refuses.
    let _ = rustix::pipe::fcntl_setpipe_size(&stream, PIPE_BYTES);
    Ok(stream.as_fd().try_clone_to_owned()?.into())
}

pub async fn send(client: &Client, arguments: &Send, bar: &Bar) -> Result<Answer, Failure> {
    let opened = Opened::open_path(client, &arguments.container, OpenOptions::READ).await?;
    let container = &opened.container;
    let send = async {
        let epoch = snapshot_named(container, &arguments.snap).await?.0;
        let since = match &arguments.since {
            Some(since) => Some(snapshot_named(container, since).await?.0),
            None => None,
        };
        let mut sending = container.send(epoch, since).await?;
        let file = match &arguments.output {
            Some(path) => create(path)?,
            None => {
                crate::private_output::make_private()?;
                standard(io::stdout(), "send it into a file or a pipe, or use --output")?
            }
        };
        let ((frames, to_write), (done, written)) = (sync_channel(FRAMES_OUT), sync_channel(1));
        thread::Builder::new().name("output".into()).spawn(move || done.send(write(&file, to_write)))?;
        let mut traffic = Traffic::default();
        loop {
            let frame = sending.next().await?;
            if let Frame::Patches(patches) = &frame {
                patches.iter().for_each(|patch| traffic.add(patch));
                bar.show(&traffic);
            }
            let is_last = frame == Frame::End;
            if !to_thread(client, &frames, frame).await || is_last {
                break;
            }
        }
        drop(frames);
        let bytes = from_thread(client, &written).await.unwrap_or(Err(io::ErrorKind::Other.into())).map_err(
            |error| {
                Failure::new(
                    error.raw_os_error().unwrap_or(5),
                    format!("the stream is not complete: {error}"),
                )
            },
        )?;
        let response = json!({ "epoch": epoch, "since": since, "stream_bytes": bytes });
        let answer = bar.answer(response, &format!("sent snapshot {}", arguments.snap), &traffic);
        Ok(if arguments.output.is_some() { answer } else { Answer { text: String::new(), ..answer } })
    };
    let outcome = explained(container, send.await).await;
    opened.close(outcome).await
}

/// Opens a device or a pipe, or makes a private file. An older backup is never overwritten.
fn create(path: &Path) -> Result<File, Failure> {
    let is_file = std::fs::metadata(path).map_or(true, |meta| meta.is_file());
    File::options()
        .write(true)
        .create_new(is_file)
        .mode(0o600)
        .open(path)
        .map_err(|error| at_path(path, error))
}

/// Writes frames until they end, and returns their bytes. A file is on media then.
fn write(file: &File, frames: impl IntoIterator<Item = Frame>) -> io::Result<u64> {
    let mut writer = StreamWriter::new(BufWriter::with_capacity(BUFFER_BYTES, file));
    frames.into_iter().try_for_each(|frame| writer.write(&frame))?;
    if file.metadata()?.is_file() {
        file.sync_data()?;
    }
    Ok(writer.bytes())
}

/// Hands a frame to the thread. False: it has ended.
async fn to_thread(client: &Client, frames: &SyncSender<Frame>, mut frame: Frame) -> bool {
    loop {
        match frames.try_send(frame) {
            Err(TrySendError::Full(back)) => frame = back,
            sent => return sent.is_ok(),
        }
        pause(client, LOOK_INTERVAL).await;
    }
}

pub async fn receive(
    client: &Client,
    path: &ContainerPath,
    input: Option<&Path>,
    bar: &Bar,
) -> Result<Answer, Failure> {
    let file = match input {
        Some(path) => File::open(path).map_err(|error| at_path(path, error))?,
        None => standard(io::stdin(), "receive it from a file or a pipe, or use --input")?,
    };
    let (to_receive, frames) = sync_channel(FRAMES_IN);
    let read = move || {
        StreamReader::new(BufReader::with_capacity(BUFFER_BYTES, file))
            .all(|frame| to_receive.send(frame).is_ok())
    };
    thread::Builder::new().name("input".into()).spawn(read)?;
    let next = async || {
        from_thread(client, &frames).await.unwrap_or(Err(StreamError::Cut(0))).map_err(|error| {
            let status = match &error {
                StreamError::Io(error) => Status(error.raw_os_error().unwrap_or(5)),
                StreamError::Cut(_) | StreamError::Damaged(..) => Status::BAD_CHECKSUM,
                _ => Status::BAD_PROTOCOL,
            };
            Failure::new(status.0, error.to_string())
        })
    };
    let pool = client.pool_connect(&path.pool).await?;
    let outcome = pool.container_receive(&path.container, next, |traffic| bar.show(traffic)).await;
    let disconnected = pool.disconnect().await;
    let received = outcome?;
    disconnected?;
    Ok(received_answer(&received, bar))
}

pub(super) fn received_answer(received: &Received, bar: &Bar) -> Answer {
    let Received { epoch, name, source_epoch, traffic, is_base_unchecked, .. } = received;
    if *is_base_unchecked {
        warn(
            "daos: the stream's base has no identity, as in streams and copies stored by release 0.2.0; if the source was restored from a backup since, make a new copy",
        );
    }
    let shown = name.as_ref().map_or_else(|| format!("of epoch {epoch}"), ToString::to_string);
    bar.answer(
        json!({ "epoch": epoch, "name": name, "source_epoch": source_epoch, "is_base_unchecked": is_base_unchecked }),
        &format!("received snapshot {shown}"),
        traffic,
    )
}

pub async fn promote(client: &Client, path: &ContainerPath) -> Result<Answer, Failure> {
    let pool = client.pool_connect(&path.pool).await?;
    let outcome = pool.container_promote(&path.container).await;
    let disconnected = pool.disconnect().await;
    let copy = outcome?;
    disconnected?;
    let (epoch, time): (Epoch, _) = (copy.shown, utc(copy.taken_ms / 1000));
    let text = format!(
        "container {} is writable, with the state that its source had at {time}; mount it again to write. If a mirror has kept it, \
         destroy the source's snapshot mirror-…",
        path.container
    );
    Ok(Answer::new(json!({ "epoch": epoch, "source_epoch": copy.source_epoch, "time": time }), text))
}

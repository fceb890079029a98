//! An accepted connection that can move to another runtime.
//!
//! A socket reports its events to the runtime that has accepted it. If its task ran on a [group's thread](watertable_net::threads),
//! every message would wake two threads. So the socket follows the task that reads it, below any TLS.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    task,
};

pub(crate) struct MovableStream {
    /// `None`: a move has failed, and the connection is closed.
    stream: Option<TcpStream>,
    /// The task that has read last.
    reader: Option<task::Id>,
}

impl MovableStream {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self { stream: Some(stream), reader: None }
    }

    fn stream(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// Registers the socket with the current runtime, if another task has taken the connection over.
    fn follow_reader(&mut self) -> io::Result<()> {
        let current = task::try_id();
        let previous = std::mem::replace(&mut self.reader, current);
        if previous.is_some()
            && previous != current
            && let Some(stream) = self.stream.take()
        {
            self.stream = Some(TcpStream::from_std(stream.into_std()?)?);
        }
        Ok(())
    }
}

impl AsyncRead for MovableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.follow_reader()?;
        self.stream()?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for MovableStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
        runtime::Builder,
        task::JoinSet,
    };

    use super::*;

    /// Reads a byte in a task of its own.
    async fn read_in_task(mut stream: MovableStream) -> (MovableStream, io::Result<u8>) {
        let mut task = JoinSet::new();
        task.spawn(async move {
            let byte = stream.read_u8().await;
            (stream, byte)
        });
        task.join_all().await.remove(0)
    }

    #[test]
    fn a_connection_outlives_the_runtime_that_has_accepted_it() {
        let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
        let first = runtime();
        let second = runtime();
        let listener = first.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let mut client = second.block_on(TcpStream::connect(listener.local_addr().unwrap())).unwrap();
        let stream = MovableStream::new(first.block_on(listener.accept()).unwrap().0);
        second.block_on(client.write_all(&[1, 2])).unwrap();
        let (stream, byte) = first.block_on(read_in_task(stream));
        assert_eq!(byte.unwrap(), 1);
        drop(first);
        assert_eq!(second.block_on(read_in_task(stream)).1.unwrap(), 2);
    }
}

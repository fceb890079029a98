//! A connection to a PostgreSQL on this machine that asks for no password.
//!
//! A call is one write to the socket, with no task or channel in between, so the client adds little to the latency.

use std::{io, net::Ipv4Addr};

use bytes::{Buf, Bytes, BytesMut};
use postgres_protocol::{
    IsNull,
    message::{backend, frontend},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

/// A message's tag and length. The length counts itself, but not the tag.
const HEADER_BYTES: usize = 5;
const READ_BYTES: usize = 16 * 1024;
const STATEMENT_NAME: &str = "call";
const COPY_BOTH_RESPONSE_TAG: u8 = b'W';
/// What precedes pgoutput's message in XLogData: the tag, two WAL positions and a time.
const XLOG_HEADER_BYTES: usize = 25;

struct Message {
    tag: u8,
    body: Bytes,
}

pub(crate) struct Connection {
    socket: TcpStream,
    input: BytesMut,
    output: BytesMut,
}

impl Connection {
    /// Opens a connection on which [`Self::execute`] runs `statement`.
    pub(crate) async fn prepare(port: u16, statement: &str) -> io::Result<Self> {
        let mut connection = Self::open(port, &[("user", "postgres")]).await?;
        frontend::parse(STATEMENT_NAME, statement, [], &mut connection.output)?;
        frontend::sync(&mut connection.output);
        connection.exchange().await?;
        Ok(connection)
    }

    /// Opens a connection on which [`Self::next_change`] returns the changes of `publication` from now on.
    pub(crate) async fn subscribe(port: u16, publication: &str) -> io::Result<Self> {
        let mut connection = Self::open(port, &[("user", "postgres"), ("replication", "database")]).await?;
        let create_slot = "CREATE_REPLICATION_SLOT reader TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT";
        frontend::query(create_slot, &mut connection.output)?;
        connection.exchange().await?;

        let options = format!("proto_version '1', publication_names '{publication}'");
        let start = format!("START_REPLICATION SLOT reader LOGICAL 0/0 ({options})");
        frontend::query(&start, &mut connection.output)?;
        connection.send().await?;
        while connection.receive().await?.tag != COPY_BOTH_RESPONSE_TAG {}
        Ok(connection)
    }

    /// Runs the prepared statement as a transaction of its own. Returns the number of rows in the response.
    pub(crate) async fn execute(&mut self, parameters: &[&[u8]]) -> io::Result<usize> {
        let serialize = |parameter: &&[u8], output: &mut BytesMut| {
            output.extend_from_slice(parameter);
            Ok(IsNull::No)
        };
        frontend::bind("", STATEMENT_NAME, [], parameters, serialize, [], &mut self.output)
            .map_err(|_| io::Error::other("the parameters do not fit into a message"))?;
        frontend::execute("", 0, &mut self.output)?;
        frontend::sync(&mut self.output);
        self.exchange().await
    }

    /// Returns pgoutput's next Insert or Update message. It ends with the new value of the row's last column.
    pub(crate) async fn next_change(&mut self) -> io::Result<Bytes> {
        loop {
            let Message { tag, body } = self.receive().await?;
            let is_xlog_data = tag == backend::COPY_DATA_TAG && body.starts_with(b"w");
            if is_xlog_data && matches!(body.get(XLOG_HEADER_BYTES), Some(b'I' | b'U')) {
                return Ok(body.slice(XLOG_HEADER_BYTES..));
            }
        }
    }

    async fn open(port: u16, parameters: &[(&str, &str)]) -> io::Result<Self> {
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        socket.set_nodelay(true)?;
        let mut connection = Self { socket, input: BytesMut::new(), output: BytesMut::new() };
        frontend::startup_message(parameters.iter().copied(), &mut connection.output)?;
        connection.exchange().await?;
        Ok(connection)
    }

    /// Sends the output, and reads until the server is ready again. Returns the number of rows in between.
    async fn exchange(&mut self) -> io::Result<usize> {
        self.send().await?;
        let mut rows = 0;
        loop {
            match self.receive().await?.tag {
                backend::DATA_ROW_TAG => rows += 1,
                backend::READY_FOR_QUERY_TAG => return Ok(rows),
                _ => {}
            }
        }
    }

    async fn send(&mut self) -> io::Result<()> {
        self.socket.write_all_buf(&mut self.output).await
    }

    /// Returns the next message. An ErrorResponse becomes an error.
    async fn receive(&mut self) -> io::Result<Message> {
        self.fill_input(HEADER_BYTES).await?;
        let tag = self.input[0];
        let length = 1 + (&self.input[1..]).get_u32() as usize;
        self.fill_input(length).await?;
        let body = self.input.split_to(length).freeze().slice(HEADER_BYTES..);
        if tag == backend::ERROR_RESPONSE_TAG {
            let mut fields = body.split(|byte| *byte == 0);
            let text = fields.find_map(|field| field.strip_prefix(b"M")).unwrap_or_default();
            return Err(io::Error::other(format!("PostgreSQL answered: {}", String::from_utf8_lossy(text))));
        }
        Ok(Message { tag, body })
    }

    async fn fill_input(&mut self, length: usize) -> io::Result<()> {
        while self.input.len() < length {
            self.input.reserve(READ_BYTES);
            if self.socket.read_buf(&mut self.input).await? == 0 {
                return Err(io::Error::other("PostgreSQL closed the connection"));
            }
        }
        Ok(())
    }
}

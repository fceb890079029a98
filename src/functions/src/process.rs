//! A child's process, in a process group that ends as a whole.
//!
//! The group's leader is a *watchdog*: a shell that waits for the end of a pipe from this process, and then kills the group. So the
//! group ends even if this process is killed. The leader also keeps the group's id from being used again.

use std::{
    io,
    process::{ExitStatus, Stdio},
};

use tokio::{
    net::unix::pipe,
    process::{Child, ChildStdin, Command},
};

/// It ignores the signals that programs, and their supervisors, send to a whole group.
const WATCHDOG: &str = "trap '' HUP INT QUIT TERM USR1 USR2; read -r line; kill -s KILL 0";

/// Dropping it kills the group.
pub(crate) struct ProcessGroup {
    child: Child,
    watchdog: Child,
    _lifeline: ChildStdin,
}

impl ProcessGroup {
    /// Also returns what the child writes to both of its outputs, in order.
    pub(crate) fn spawn(mut command: Command) -> io::Result<(Self, pipe::Receiver)> {
        let mut watchdog = Command::new("/bin/sh");
        watchdog.args(["-c", WATCHDOG]).env_clear().process_group(0);
        watchdog.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut watchdog = watchdog.spawn()?;
        let lifeline = watchdog.stdin.take().expect("it is a pipe");
        let group = watchdog.id().expect("it has not been awaited");

        let (reader, writer) = io::pipe()?;
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        let child = command.process_group(group.cast_signed()).spawn()?;
        let output = pipe::Receiver::from_owned_fd(reader.into())?;
        Ok((Self { child, watchdog, _lifeline: lifeline }, output))
    }

    /// Waits until the child has ended. Cancel safe.
    pub(crate) async fn exit(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// The memory of the child, without that of the processes which it has started.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.child.id().and_then(watertable_platform::anonymous_bytes_of).unwrap_or(0)
    }

    pub(crate) fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Afterwards, no process of the group runs any further code.
    pub(crate) async fn end(mut self) {
        self.kill();
        let _ = tokio::join!(self.child.wait(), self.watchdog.wait()); // how they have ended is known
    }

    fn kill(&mut self) {
        if let Some(group) = self.watchdog.id() {
            watertable_platform::kill_group(group);
        }
        let _ = self.child.start_kill(); // it may have left the group, or have ended
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.kill();
    }
}

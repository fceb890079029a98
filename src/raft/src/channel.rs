//! openraft's channels, with boxed messages. tokio allocates room for 32 messages at a time, and openraft's are large:
//! unboxed, the empty channels of one idle group take 37 KB.

use std::ops::RangeInclusive;

use futures::FutureExt;
use openraft::{
    OptionalSend,
    async_runtime::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError},
};
use tokio::sync::{Semaphore, mpsc};

pub(crate) struct Channel;
pub(crate) struct Sender<T>(mpsc::Sender<Box<T>>);
pub(crate) struct WeakSender<T>(mpsc::WeakSender<Box<T>>);
pub(crate) struct Receiver<T>(mpsc::Receiver<Box<T>>);

impl Mpsc for Channel {
    type Receiver<T: OptionalSend> = Receiver<T>;
    type Sender<T: OptionalSend> = Sender<T>;
    type WeakSender<T: OptionalSend> = WeakSender<T>;

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=Semaphore::MAX_PERMITS
    }

    fn channel<T: OptionalSend>(capacity: usize) -> (Sender<T>, Receiver<T>) {
        let (sender, receiver) = mpsc::channel(capacity);
        (Sender(sender), Receiver(receiver))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: OptionalSend> MpscSender<Channel, T> for Sender<T> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        self.0.send(Box::new(message)).map(|sent| sent.map_err(|unsent| SendError(*unsent.0)))
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.downgrade())
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: OptionalSend> MpscWeakSender<Channel, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        self.0.upgrade().map(Sender)
    }
}

impl<T: OptionalSend> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        self.0.recv().map(|message| message.map(|boxed| *boxed))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.0.try_recv().map(|boxed| *boxed).map_err(|error| match error {
            mpsc::error::TryRecvError::Empty => TryRecvError::Empty,
            mpsc::error::TryRecvError::Disconnected => TryRecvError::Disconnected,
        })
    }
}

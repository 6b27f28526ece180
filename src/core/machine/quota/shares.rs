//! The users who pay for one row of the store.
//!
//! If one user pays for the whole row, the stored form is that user's name. Otherwise, from cluster version
//! 10 on, it is a zero byte and a `ShareList`.

use bytes::Bytes;
use prost::Message;

use super::damaged;
use crate::error::Fault;

/// The most users who share a row. A further writer takes over the smallest share.
const SHARES_MAX: usize = 32;

#[derive(Clone, PartialEq, Eq, Message)]
struct RowShare {
    #[prost(bytes = "bytes", tag = "1")]
    user: Bytes,
    #[prost(uint64, tag = "2")]
    bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct ShareList {
    #[prost(message, repeated, tag = "1")]
    shares: Vec<RowShare>,
}

/// The shares of a row, with that of the latest writer last. Nobody pays for the rest of the row.
#[derive(Clone, Default)]
pub(super) struct Shares {
    list: Vec<RowShare>,
    /// The bytes of the row's key and value.
    size: u64,
}

impl Shares {
    pub fn whole(owner: Option<Bytes>, size: u64) -> Shares {
        Shares { list: Vec::from_iter(owner.map(|user| RowShare { user, bytes: size })), size }
    }

    pub fn read(stored: Option<Bytes>, size: u64) -> Result<Shares, Fault> {
        match stored {
            Some(stored) if stored.starts_with(&[0]) => {
                Ok(Shares { list: ShareList::decode(stored.slice(1..)).map_err(|_| damaged())?.shares, size })
            }
            owner => Ok(Shares::whole(owner, size)),
        }
    }

    pub fn to_row(&self) -> Option<Bytes> {
        let encode = || [vec![0], ShareList { shares: self.list.clone() }.encode_to_vec()].concat().into();
        self.sole_owner().or_else(|| (!self.list.is_empty()).then(encode))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, u64)> {
        self.list.iter().map(|share| (&share.user, share.bytes))
    }

    /// Removes the share of a user, and returns its bytes.
    pub fn take(&mut self, user: &[u8]) -> u64 {
        let position = self.list.iter().position(|share| share.user == user);
        position.map_or(0, |position| self.list.remove(position).bytes)
    }

    /// Adds to the share of a user, which then counts as the oldest.
    pub fn give(&mut self, user: &[u8], bytes: u64) {
        let bytes = bytes + self.take(user);
        self.list.insert(0, RowShare { user: Bytes::copy_from_slice(user), bytes });
    }

    /// The shares after a move or a migration.
    pub fn resized(&self, size: u64) -> Shares {
        match self.sole_owner() {
            None => self.clone().fitted(size),
            owner => Shares::whole(owner, size),
        }
    }

    /// The shares after a write, whose growth or saving goes to the writer.
    pub fn rewritten(&self, writer: &Bytes, size: u64) -> Shares {
        let mut shares = self.clone();
        if size == self.size {
            return shares;
        }
        let mut bytes = (shares.take(writer) + size).saturating_sub(self.size);
        if bytes > 0 {
            if shares.list.len() >= SHARES_MAX {
                let smallest = (0..shares.list.len()).min_by_key(|position| shares.list[*position].bytes);
                bytes += smallest.map_or(0, |position| shares.list.remove(position).bytes);
            }
            shares.list.push(RowShare { user: writer.clone(), bytes });
        }
        shares.fitted(size)
    }

    /// Cuts the oldest shares until all fit into a row of this size.
    fn fitted(mut self, size: u64) -> Shares {
        let mut left = size;
        for share in self.list.iter_mut().rev() {
            share.bytes = share.bytes.min(left);
            left -= share.bytes;
        }
        self.list.retain(|share| share.bytes > 0);
        Shares { size, ..self }
    }

    fn sole_owner(&self) -> Option<Bytes> {
        self.list.first().filter(|share| share.bytes == self.size).map(|share| share.user.clone())
    }
}

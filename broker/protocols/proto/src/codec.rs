//! Protobuf with small buffers. tonic starts each direction of each stream with 8 KiB, which would be most of what an
//! idle consumer costs.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::BufferSettings;
use tonic_prost::{ProstDecoder, ProstEncoder};

/// First size of a buffer, and the size at which it is written without waiting for more messages. Unit: bytes.
const FIRST_BYTES: usize = 256;
const FULL_BYTES: usize = 32 << 10;

#[derive(Debug, Default)]
pub(crate) struct Codec<T, U>(PhantomData<(T, U)>);

impl<T: Message + 'static, U: Message + Default + 'static> tonic::codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::new(FIRST_BYTES, FULL_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::new(FIRST_BYTES, FULL_BYTES))
    }
}

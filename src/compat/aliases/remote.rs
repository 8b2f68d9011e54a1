//! The released names of `remote` that have since changed.

pub use crate::remote::RESPONSE_BYTES_MAX as ANSWER_BYTES_MAX;

pub mod line {
    pub use crate::remote::connection::{ClientError as Trouble, Connection as Line, Response as Answered};
}

mod methods {
    use crate::remote::connection::{ClientError, Connection, Response};
    use crate::remote::{Request, Server};
    use std::io;
    use std::time::Duration;

    impl Connection {
        #[doc(hidden)]
        pub fn ask(&mut self, server: &Server, request: &Request, timeout: Duration) -> Result<Response, ClientError> {
            self.send(server, request, timeout)
        }

        #[doc(hidden)]
        pub fn hang_up(&mut self) {
            self.close()
        }

        #[doc(hidden)]
        pub fn rest(&mut self, pause: Duration) -> io::Result<()> {
            self.wait_idle(pause)
        }
    }
}

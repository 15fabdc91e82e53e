//! Statements that succeed, but probably do not do what their author wants.

use super::warnings;
use crate::editions::in_sampled_editions;
use crate::session::{LINE, ORDER};

#[test]
fn a_pause_of_an_unknown_consumer_warns() {
    in_sampled_editions(|edition| {
        let session = &mut edition.session(&[LINE, ORDER]);
        session.process("'claims', 'm', NULL, 'x'");
        session.dead_letter("'fails', 'm', NULL, 'x'");
        session.process("'order', 'm1', 'c', 'x', 'placed'");
        session.dead_letter("'order', 'm2', 'c', 'x', 'paid'");
        for known in ["line", "order", "claims", "fails"] {
            let pause = format!("SELECT inbox_pause('{known}')");
            assert_eq!(warnings(session, &pause), [""; 0]);
        }
        // A pause does not make a name known, and a message type is not a consumer.
        for unknown in ["paymnts", "paymnts", "placed", "paid"] {
            assert_eq!(
                warnings(session, &format!("SELECT inbox_pause('{unknown}')")),
                [format!("consumer \"{unknown}\" is not known")]
            );
        }
        session.decline("'paymnts', 'm', NULL, 'x'");
    });
}

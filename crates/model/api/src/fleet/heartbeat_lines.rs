//! The line encoding of heartbeat streams.

use icefield_spec::Timestamp;
use serde::Serialize;

use crate::{Alive, HeartbeatReply, ServerTime};

/// Writes and reads the lines at one end of a stream of heartbeats.
///
/// A line is an [`Alive`] or a [`HeartbeatReply`] as JSON. Nearly all would equal the one before, so there are short forms: an empty
/// line repeats the last heartbeat, and a number repeats the last response with that as [`ServerTime::now`].
#[derive(Debug, Default)]
pub struct HeartbeatLines {
    heartbeat: Option<Alive>,
    reply: Option<HeartbeatReply>,
}

impl HeartbeatLines {
    /// Returns the line for a heartbeat.
    ///
    /// # Errors
    /// It cannot be written as JSON.
    pub fn write_heartbeat(&mut self, alive: Alive) -> serde_json::Result<Vec<u8>> {
        if self.heartbeat.replace(alive) == Some(alive) { Ok(b"\n".into()) } else { line(&alive) }
    }

    /// Reads the line of a heartbeat.
    ///
    /// # Errors
    /// The line is malformed.
    pub fn read_heartbeat(&mut self, line: &[u8]) -> serde_json::Result<Alive> {
        match self.heartbeat {
            Some(last) if line == b"\n" => Ok(last),
            _ => Ok(*self.heartbeat.insert(serde_json::from_slice(line)?)),
        }
    }

    /// Returns the line for a response.
    ///
    /// # Errors
    /// It cannot be written as JSON.
    pub fn write_reply(&mut self, reply: HeartbeatReply) -> serde_json::Result<Vec<u8>> {
        match reply.time {
            Some(ServerTime { now, .. }) if self.repeat_at(now) == Some(&reply) => line(&now),
            _ => line(self.reply.insert(reply)),
        }
    }

    /// Reads the line of a response.
    ///
    /// # Errors
    /// The line is malformed.
    pub fn read_reply(&mut self, line: &[u8]) -> serde_json::Result<HeartbeatReply> {
        if line.first().is_some_and(u8::is_ascii_digit)
            && let Some(last) = self.repeat_at(serde_json::from_slice(line)?)
        {
            return Ok(last.clone());
        }
        Ok(self.reply.insert(serde_json::from_slice(line)?).clone())
    }

    /// Sets the time of the last response and returns the response; `None` if there is none with a time.
    fn repeat_at(&mut self, now: Timestamp) -> Option<&HeartbeatReply> {
        let last = self.reply.as_mut()?;
        last.time.as_mut()?.now = now;
        Some(last)
    }
}

fn line(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_heartbeats_are_short() {
        let mut agent = HeartbeatLines::default();
        let mut server = HeartbeatLines::default();
        assert!(server.read_heartbeat(b"\n").is_err(), "there is nothing to repeat");
        for (number, quiet, is_short) in [(1, true, false), (1, true, true), (1, false, false), (2, false, false)] {
            let alive = Alive { started: Timestamp::from_millis(7), number, quiet };
            let line = agent.write_heartbeat(alive).unwrap();
            assert_eq!((server.read_heartbeat(&line).unwrap(), line == b"\n"), (alive, is_short));
        }
    }

    #[test]
    fn only_answers_that_differ_in_nothing_but_their_time_are_short() {
        let mut agent = HeartbeatLines::default();
        let mut server = HeartbeatLines::default();
        assert!(agent.read_reply(b"17\n").is_err(), "there is nothing to repeat");
        for (more, short) in [
            (r#""time":{"clock":1,"now":10}"#, None),
            (r#""time":{"clock":1,"now":20}"#, Some("20\n")),
            (r#""time":{"clock":2,"now":30}"#, None),
            (r#""time":{"clock":2,"now":40},"fence":"1s""#, None),
            (r#""time":{"clock":2,"now":50}"#, None),
            (r#""time":{"clock":2,"now":60}"#, Some("60\n")),
            (r#""unknown":true"#, None),
            (r#""unknown":true"#, None),
        ] {
            let text = format!(r#"{{"generation":4,"interval":"1s","lease":"3s","endpoints":{{}},{more}}}"#);
            let reply: HeartbeatReply = serde_json::from_str(&text).unwrap();
            let line = server.write_reply(reply.clone()).unwrap();
            assert_eq!(agent.read_reply(&line).unwrap(), reply);
            assert_eq!(str::from_utf8(&line).ok().filter(|line| !line.starts_with('{')), short, "{more}");
        }
    }
}

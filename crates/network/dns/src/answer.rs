use std::net::IpAddr;

use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder, MessageBuilder, StaticCompressor};
use domain::base::name::{Name, ParsedName, ToLabelIter};
use domain::base::{Header, HeaderSection, Message, Serial, Ttl};
use domain::rdata::{A, Aaaa, Ptr, Soa, Srv};
use icefield_spec::DOMAIN;

use crate::client::Client;
use crate::lookup::Lookup;
use crate::service::Replica;
use crate::zone::{TTL, Zone};

/// The maximum UDP response size, in bytes. It avoids IP fragmentation on all common networks.
pub(crate) const MAX_UDP_ANSWER: u16 = 1232;

/// The size of a UDP answer that every client accepts, in bytes.
const MIN_UDP_ANSWER: u16 = 512;

/// The maximum size ratio of a UDP answer to its query for remote clients, the same as QUIC's for unvalidated addresses (RFC 9000, section
/// 8). It makes the server useless for amplification attacks with spoofed source addresses. Clients that need a longer answer retry over
/// TCP.
const MAX_AMPLIFICATION: usize = 3;

/// The length of an OPT record without options, in bytes.
const OPT_LENGTH: usize = 11;

/// The transport of a query, which limits the length of the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    /// UDP.
    Udp,
    /// TCP.
    Tcp,
}

/// The result of handling a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The answer is ready to be sent.
    Answered,
    /// The name is for the upstream resolvers.
    Outside,
    /// The endpoints must be fetched first. Until then, the prepared answer is SERVFAIL.
    NotLoaded,
    /// The query must not be answered.
    Drop,
}

/// The properties of a query that affect its answer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueryContext {
    pub(crate) transport: Transport,
    /// The round-robin offset. It changes with every query, so that clients spread over all replicas.
    pub(crate) rotation: u64,
    /// True if queries for names outside the cluster are forwarded upstream.
    pub(crate) recursive: bool,
    /// True if the upstream resolvers do not have the name, or if there are none.
    pub(crate) not_public: bool,
    pub(crate) client: Client,
}

type Target = StaticCompressor<Vec<u8>>;

/// Answers `query` from `zone`, and writes the answer to `out`.
pub(crate) fn answer(zone: &Zone, query: &[u8], context: QueryContext, out: &mut Vec<u8>) -> Verdict {
    let Ok(message) = Message::from_slice(query) else { return Verdict::Drop };
    // Replying to a response could cause a packet loop between two servers.
    if message.header().qr() {
        return Verdict::Drop;
    }
    if message.header().opcode() != Opcode::QUERY {
        refuse(query, Rcode::NOTIMP, context.recursive, out);
        return Verdict::Answered;
    }
    let Ok(question) = message.sole_question() else {
        refuse(query, Rcode::FORMERR, context.recursive, out);
        return Verdict::Answered;
    };
    let mut text = [0; 255];
    let mut labels = [""; MAX_LABELS];
    let Some(count) = lower_case(question.qname(), &mut text, &mut labels) else {
        // The name cannot be one of ours: it does not exist, or is outside our domain.
        return outside_or_nxdomain(zone, message, question.qname(), context, out);
    };
    let labels = &labels[..count];
    let Some(found) = zone.lookup(labels, question.qtype(), context.not_public) else { return Verdict::Outside };
    if !matches!(question.qclass(), Class::IN | Class::ANY)
        || matches!(question.qtype(), Rtype::AXFR | Rtype::IXFR | Rtype::MAILA | Rtype::MAILB)
    {
        refuse(query, Rcode::REFUSED, context.recursive, out);
        return Verdict::Answered;
    }
    let found = zone.cluster.is_some().then_some(found);
    Answer { zone, message, context }.write(question.qname(), question.qtype(), found.filter(Lookup::is_resolved), out);
    if matches!(found, Some(Lookup::Listed)) { Verdict::NotLoaded } else { Verdict::Answered }
}

/// Writes an error response with `rcode` and no records.
pub(crate) fn refuse(query: &[u8], rcode: Rcode, recursive: bool, out: &mut Vec<u8>) {
    out.clear();
    let Ok(message) = Message::from_slice(query) else { return };
    let builder = MessageBuilder::from_target(StaticCompressor::new(std::mem::take(out)));
    let Ok(mut builder) = builder;
    // The question is only repeated if there is exactly one. Otherwise a packet full of questions would be sent back.
    let question = message.sole_question().is_ok();
    let header = builder.header_mut();
    header.set_id(message.header().id());
    header.set_qr(true);
    header.set_opcode(message.header().opcode());
    header.set_rd(message.header().rd());
    header.set_ra(recursive);
    header.set_rcode(rcode);
    let builder = if question {
        let mut answer = builder.start_error(message, rcode);
        answer.header_mut().set_ra(recursive);
        answer.finish()
    } else {
        builder.finish()
    };
    *out = builder.into_target();
}

/// Writes a truncated answer (TC bit), which makes the client retry over TCP.
pub(crate) fn truncated(query: &[u8], out: &mut Vec<u8>) {
    refuse(query, Rcode::NOERROR, true, out);
    if out.len() >= size_of::<HeaderSection>() {
        Header::for_message_slice_mut(out).set_tc(true);
    }
}

/// Returns the largest length of a UDP answer to `query`, in bytes.
pub(crate) fn max_udp_length(query: &[u8], client: Client) -> usize {
    let opt = Message::from_slice(query).ok().and_then(Message::opt);
    let taken =
        usize::from(opt.map_or(MIN_UDP_ANSWER, |opt| opt.udp_payload_size().clamp(MIN_UDP_ANSWER, MAX_UDP_ANSWER)));
    match client {
        Client::Local => taken,
        Client::Remote => taken.min(query.len() * MAX_AMPLIFICATION),
    }
}

/// The maximum number of labels in a DNS name, and so in an alias.
const MAX_LABELS: usize = 127;

/// Writes the labels of `name` in lower case to `text`, without the root label, and makes `labels` refer to them.
/// Returns `None` if there are too many labels for `labels`, or if the name is not ASCII.
fn lower_case<'t>(name: &ParsedName<&[u8]>, text: &'t mut [u8; 255], labels: &mut [&'t str]) -> Option<usize> {
    let mut ends = [0; MAX_LABELS];
    let mut count = 0;
    let mut end = 0;
    for label in name.iter_labels().filter(|label| !label.is_root()) {
        let bytes = label.as_slice();
        text.get_mut(end..end + bytes.len())?.copy_from_slice(bytes);
        end += bytes.len();
        *ends.get_mut(count)? = end;
        count += 1;
    }
    let text = &mut text[..end];
    text.make_ascii_lowercase();
    let text = std::str::from_utf8(text).ok().filter(|text| text.is_ascii())?;
    let mut start = 0;
    for (label, end) in labels.iter_mut().zip(&ends[..count]) {
        *label = text.get(start..*end)?;
        start = *end;
    }
    Some(count)
}

/// Handles a name that cannot be a service name: NXDOMAIN inside the cluster domain, [`Verdict::Outside`] otherwise.
fn outside_or_nxdomain(
    zone: &Zone,
    message: &Message<[u8]>,
    name: &ParsedName<&[u8]>,
    context: QueryContext,
    out: &mut Vec<u8>,
) -> Verdict {
    if !is_in_domain(name) {
        return Verdict::Outside;
    }
    let found = zone.cluster.is_some().then_some(Lookup::NxDomain);
    Answer { zone, message, context }.write(name, Rtype::ANY, found, out);
    Verdict::Answered
}

fn is_in_domain(name: &ParsedName<&[u8]>) -> bool {
    let last = name.iter_labels().rfind(|label| !label.is_root());
    last.is_some_and(|label| label.as_slice().eq_ignore_ascii_case(DOMAIN.as_bytes()))
}

/// The data for an answer.
struct Answer<'a> {
    zone: &'a Zone,
    message: &'a Message<[u8]>,
    context: QueryContext,
}

/// The error for a section that would exceed the message size limit.
struct Full;

impl Answer<'_> {
    fn write(&self, name: &ParsedName<&[u8]>, rtype: Rtype, found: Option<Lookup<'_>>, out: &mut Vec<u8>) {
        let rcode = match found {
            None => Rcode::SERVFAIL,
            Some(Lookup::NxDomain) => Rcode::NXDOMAIN,
            Some(_) => Rcode::NOERROR,
        };
        let opt = self.message.opt();
        let max_length = match self.context.transport {
            Transport::Udp => max_udp_length(self.message.as_slice(), self.context.client),
            Transport::Tcp => usize::from(u16::MAX),
        };
        // The builder expects the first length that is too long.
        let limit = max_length + 1 - opt.as_ref().map_or(0, |_| OPT_LENGTH);
        let Ok(mut builder) = MessageBuilder::from_target(StaticCompressor::new(std::mem::take(out)));
        builder.set_push_limit(limit);
        let bad_version = opt.as_ref().is_some_and(|opt| opt.version() > 0);
        let mut answer = builder.start_error(self.message, if bad_version { Rcode::NOERROR } else { rcode });
        answer.header_mut().set_aa(found.is_some() && !bad_version);
        answer.header_mut().set_ra(self.context.recursive);
        let mut whole = Ok(());
        if let Some(found) = found
            && !bad_version
        {
            whole = self.records(name, rtype, found, &mut answer);
        }
        let mut additional = match whole {
            // If a set of records does not fit into a UDP answer, none of them is sent, and the client asks again over
            // TCP. There, as many records are sent as fit.
            Err(Full) if self.context.transport == Transport::Udp => answer.tc_rewind_into().additional(),
            _ if bad_version || found.is_none() => answer.additional(),
            _ if answer.counts().ancount() == 0 && is_in_domain(name) => self.negative_answer(answer),
            _ => self.addresses(found, answer),
        };
        if opt.is_some() {
            additional.set_push_limit(limit + OPT_LENGTH);
            // The size limit above reserved space for the OPT record.
            let _ = additional.opt(|opt| {
                opt.set_udp_payload_size(MAX_UDP_ANSWER);
                if bad_version {
                    opt.set_rcode(OptRcode::BADVERS);
                }
                Ok(())
            });
        }
        *out = additional.finish().into_target();
    }

    /// Adds the requested records.
    fn records(
        &self,
        name: &ParsedName<&[u8]>,
        rtype: Rtype,
        found: Lookup<'_>,
        answer: &mut AnswerBuilder<Target>,
    ) -> Result<(), Full> {
        let (v4, v6) = match rtype {
            Rtype::A => (true, false),
            Rtype::AAAA => (false, true),
            // A query for all types gets only one kind of record, as RFC 8482 permits.
            Rtype::ANY => (true, true),
            _ => (false, false),
        };
        match found {
            Lookup::Service(service) => {
                if v4 {
                    for address in self.rotated(&service.v4) {
                        answer.push((name, Class::IN, TTL, A::new(*address))).map_err(|_| Full)?;
                    }
                }
                if v6 && answer.counts().ancount() == 0 {
                    for address in self.rotated(&service.v6) {
                        answer.push((name, Class::IN, TTL, Aaaa::new(*address))).map_err(|_| Full)?;
                    }
                }
                Ok(())
            }
            Lookup::Replica(replica) => replica
                .addresses
                .iter()
                .try_for_each(|address| match address {
                    IpAddr::V4(address) if v4 => answer.push((name, Class::IN, TTL, A::new(*address))),
                    IpAddr::V6(address) if v6 => answer.push((name, Class::IN, TTL, Aaaa::new(*address))),
                    _ => Ok(()),
                })
                .map_err(|_| Full),
            Lookup::Port(service, port) if matches!(rtype, Rtype::SRV | Rtype::ANY) => {
                for replica in self.rotated(&service.replicas).filter(|replica| !replica.addresses.is_empty()) {
                    let Some(number) = replica.port(port) else { continue };
                    let Some(target) = self.replica_name(replica) else { continue };
                    answer.push((name, Class::IN, TTL, Srv::new(0, 1, number, target))).map_err(|_| Full)?;
                }
                Ok(())
            }
            Lookup::Pointer(target) if matches!(rtype, Rtype::PTR | Rtype::ANY) => {
                let Ok(target) = Name::<Vec<u8>>::from_chars(target.chars()) else { return Ok(()) };
                answer.push((name, Class::IN, TTL, Ptr::new(target))).map_err(|_| Full)
            }
            Lookup::Apex if matches!(rtype, Rtype::SOA | Rtype::ANY) => match self.soa() {
                Some(soa) => answer.push((name, Class::IN, TTL, soa)).map_err(|_| Full),
                None => Ok(()),
            },
            _ => Ok(()),
        }
    }

    /// Adds the SOA record that sets the TTL for negative caching.
    fn negative_answer(&self, answer: AnswerBuilder<Target>) -> AdditionalBuilder<Target> {
        let mut authority = answer.authority();
        if let (Some(apex), Some(soa)) = (name_from_labels(&[DOMAIN]), self.soa()) {
            // Without room for the record, the answer is still correct, but it is not cached.
            let _ = authority.push((apex, Class::IN, TTL, soa));
        }
        authority.additional()
    }

    /// Adds the addresses of the SRV targets to the additional section, as far as they fit.
    fn addresses(&self, found: Option<Lookup<'_>>, answer: AnswerBuilder<Target>) -> AdditionalBuilder<Target> {
        let mut additional = answer.additional();
        let Some(Lookup::Port(service, port)) = found else { return additional };
        for replica in self.rotated(&service.replicas).filter(|replica| replica.port(port).is_some()) {
            let Some(target) = self.replica_name(replica) else { continue };
            let pushed = replica.addresses.iter().try_for_each(|address| match address {
                IpAddr::V4(address) => additional.push((&target, Class::IN, TTL, A::new(*address))),
                IpAddr::V6(address) => additional.push((&target, Class::IN, TTL, Aaaa::new(*address))),
            });
            if pushed.is_err() {
                break;
            }
        }
        additional
    }

    /// Iterates over `list`, starting at the query's round-robin offset.
    fn rotated<'l, T>(&self, list: &'l [T]) -> impl Iterator<Item = &'l T> {
        let first = usize::try_from(self.context.rotation % (list.len().max(1) as u64)).unwrap_or(0);
        let (before, from) = list.split_at(first);
        from.iter().chain(before)
    }

    fn replica_name(&self, replica: &Replica) -> Option<Name<Vec<u8>>> {
        let cluster = self.zone.cluster.as_ref()?;
        let index = replica.index.to_string();
        let mut labels = vec![index.as_str(), replica.service.name()];
        labels.extend(replica.service.namespace());
        labels.extend([cluster.as_str(), DOMAIN]);
        name_from_labels(&labels)
    }

    fn soa(&self) -> Option<Soa<Name<Vec<u8>>>> {
        let ttl = Ttl::from_secs(TTL);
        let server = name_from_labels(&["ns", DOMAIN])?;
        let mailbox = name_from_labels(&["hostmaster", DOMAIN])?;
        Some(Soa::new(server, mailbox, Serial(self.zone.serial), ttl, ttl, ttl, ttl))
    }
}

/// Returns the name with these labels, or `None` if one of them is invalid.
fn name_from_labels(labels: &[&str]) -> Option<Name<Vec<u8>>> {
    let mut octets = Vec::with_capacity(64);
    for label in labels {
        octets.push(u8::try_from(label.len()).ok().filter(|length| (1..=63).contains(length))?);
        octets.extend_from_slice(label.as_bytes());
    }
    octets.push(0);
    Name::from_octets(octets).ok()
}

#[cfg(test)]
pub(crate) mod tests;

/// The way a new server forms or joins a Raft group. A server with existing data always resumes its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartMode {
    /// The server forms a new group with these servers, itself included: the name and the URL of each. If the list is
    /// empty, it forms a group alone.
    Form(Vec<(String, String)>),
    /// The server joins the group of these servers.
    Join {
        /// The URLs of the group's servers.
        servers: Vec<String>,
        /// The name of the server that it replaces, if any.
        replaces: Option<String>,
    },
    /// The server continues with the data in its directory, which must not be empty.
    Resume,
}

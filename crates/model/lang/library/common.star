# Helpers that the other modules share.

def program(command, image, package, **options):
    """Returns a container that runs `command` without root, from the Nix `package` if there is one, and else from `image`."""
    return container(
        nix(package, command) if package else image,
        command[1:],
        entrypoint = command[:1],
        # The same for all images, so that the files of a volume or a backup fit any of them.
        user = "999:999",
        image_volumes = False,
        **options
    )

def data_volume(size, policy, **method):
    """Returns the `volumes` of a service. `policy` is True, False, or a dict with arguments of backup()."""
    if policy == False:
        return {"data": volume(size = size)}
    if policy == True:
        policy = {}
    if type(policy) != "dict":
        fail('backup must be True, False, or a dict with arguments of backup(), like dict(schedule = "0 * * * *")')
    return {"data": volume(size = size, backup = backup(**(method | policy)))}

def declare(name, defaults, options):
    """Declares a service. The caller's `options` replace `defaults`, but add to their variables, ports and files."""
    arguments = defaults | options
    for key in ["env", "ports"]:
        arguments[key] = defaults[key] | options.get(key, {})
    arguments["files"] = defaults["files"] + options.get("files", [])
    service(name, **arguments)

def require_one_replica(function, options):
    if options.get("replicas", 1) not in [0, 1]:
        fail("%s() does not replicate its data, so it cannot have more than one replica" % function)

def host_of(name):
    """Returns a reference to the host name that `uses = [name]` gives a client. It is right in every namespace and branch."""
    return "${%s_HOST}" % name.upper().replace("-", "_")

def literal(text):
    """Protects `text` from the expansion of variables."""
    return text.replace("$", "$$")

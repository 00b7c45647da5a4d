-- Drives the language server through Neovim's built-in client. Lines and columns start at 0. No buffer is ever saved.

local TIMEOUT_MS = 60000
local HEADER = { 'load("lib/sizes.star", "SMALL")', 'cluster(var("name"))', 'node("n", cpu = 1, memory = SMALL)' }
local client, exit_code

local function wait_for(what, condition)
  assert(vim.wait(TIMEOUT_MS, condition, 20), "timed out waiting for " .. what .. vim.inspect(vim.diagnostic.get()))
end

local function open(path)
  local buffer = vim.fn.bufadd(path)
  vim.fn.bufload(buffer)
  assert(vim.lsp.buf_attach_client(buffer, client.id))
  return buffer
end

-- Replaces the buffer by the header and `line`, which becomes line 3.
local function edit(buffer, line)
  vim.api.nvim_buf_set_lines(buffer, 0, -1, true, vim.list_extend(vim.deepcopy(HEADER), { line }))
end

local function expect_error(buffer, line, column, text)
  wait_for(("an error at %s:%s"):format(line, column), function()
    for _, found in ipairs(vim.diagnostic.get(buffer, { lnum = line, severity = vim.diagnostic.severity.ERROR })) do
      if (column == nil or found.col == column) and found.message:find(text or "", 1, true) then
        return true
      end
    end
    return false
  end)
end

local function expect_clean(buffer)
  wait_for("no diagnostics", function() return #vim.diagnostic.get(buffer) == 0 end)
end

local function request(buffer, method, line, column)
  local params = { textDocument = { uri = vim.uri_from_bufnr(buffer) }, position = { line = line, character = column } }
  return assert(client.request_sync("textDocument/" .. method, params, TIMEOUT_MS, buffer))
end

local function expect_result(response, text)
  assert(vim.inspect(response.result):find(text, 1, true), text .. " is missing in " .. vim.inspect(response))
end

local scenarios = {}

function scenarios.diagnostics(root)
  edit(root, "x = = 1")
  expect_error(root, 3, 4)
  -- Neovim converts UTF-16 columns to bytes.
  edit(root, 'x = ["🧊", missing]')
  expect_error(root, 3, #'x = ["🧊", ', "missing")
  -- Only the validation of the whole spec finds this one.
  edit(root, 'node("m", cpu = 1, memory = SMALL, base = "absent")')
  expect_error(root, 3, #'node("m", cpu = 1, memory = SMALL, base = ', "absent")
  edit(root, "")
  expect_clean(root)

  local library = open("lib/sizes.star")
  vim.api.nvim_buf_set_lines(library, 1, 2, true, { "SMALL = typo" })
  expect_error(library, 1, 8, "typo")
  expect_error(root, 0, 0, "lib/sizes.star:2")
  vim.api.nvim_buf_set_lines(library, 1, 2, true, { 'SMALL = "2GiB"' })
  expect_clean(library)
  expect_clean(root)

  -- A team's stack needs no cluster(), and has predefined variables.
  vim.api.nvim_buf_set_lines(root, 0, -1, true, { "x = missing" })
  expect_error(root, 0, 4, "missing")
  vim.api.nvim_buf_set_lines(root, 0, -1, true, { 'service("web", run = exec(["echo", var("name"), var("environment")]))' })
  expect_clean(root)
end

function scenarios.queries(root)
  edit(root, "serv")
  expect_result(request(root, "completion", 3, 4), 'label = "service"')
  local unfinished = 'service("web", cpu = 1, rep'
  edit(root, unfinished)
  expect_result(request(root, "completion", 3, #unfinished), 'label = "replicas"')
  expect_result(request(root, "hover", 3, 2), "def service(")
  expect_result(request(root, "hover", 3, #'service("web", c'), "cpu = ")
  local link = request(root, "definition", 2, #HEADER[3] - 3).result[1]
  assert(vim.endswith(link.targetUri, "/lib/sizes.star") and link.targetRange.start.line == 1, vim.inspect(link))
end

function scenarios.hostile(root)
  for _, line in ipairs({
    "x = " .. ("("):rep(100000),
    "x = " .. ("-"):rep(1000000) .. "1",
    'x = "x" * (1 << 30)',
    "[0 for a in range(1 << 30) for b in range(1 << 30) if b < 0]",
  }) do
    edit(root, line)
    -- An error is a valid response here.
    request(root, "hover", 2, 1)
    expect_error(root)
    edit(root, "")
    expect_result(request(root, "hover", 2, 1), "def node(")
    expect_clean(root)
  end
end

local ok, failure = xpcall(function()
  client = vim.lsp.get_client_by_id(vim.lsp.start_client({
    cmd = { vim.env.SERVER, "lsp" },
    root_dir = vim.fn.getcwd(),
    init_options = { vars = { name = "shop" } },
    flags = { debounce_text_changes = 0 },
    on_exit = function(code, signal) exit_code = code + signal end,
  }))
  wait_for("the handshake", function() return client.initialized == true end)
  scenarios[vim.env.SCENARIO](open("icefield.star"))
  client.stop()
  wait_for("a clean exit", function() return exit_code == 0 end)
end, debug.traceback)
io.stderr:write(failure or "")
vim.cmd(ok and "qall!" or "cquit")

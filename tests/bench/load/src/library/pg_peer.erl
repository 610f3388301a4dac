%% A peer that uses Erlang's pg. job.rs describes the dialogue with the benchmark.
-module(pg_peer).
-export([flood/3, join/2, watch_joins/1]).

%% Erlang has no backpressure. So the publisher marks the last message of each stride, subscribers
%% answer marks, and at most two strides are in flight.
-define(STRIDE, 250).

%% Publishes to subscribers on this node for a time.
flood(Subscribers, PayloadBytes, Nanos) ->
    start(),
    Publisher = self(),
    Members = [spawn_link(fun() -> read(Publisher, 0) end) || _ <- lists:seq(1, Subscribers)],
    ok = pg:join(load, Members),
    ask("ready"),
    Started = clock(),
    stride(0, PayloadBytes),
    Published = strides(?STRIDE, PayloadBytes, Subscribers, Started + Nanos),
    [Member ! count || Member <- Members],
    Delivered = lists:sum([count() || _ <- Members]),
    finish(Published, Delivered, [Started], [clock()]).

strides(Sent, PayloadBytes, Subscribers, End) ->
    case clock() < End of
        true ->
            stride(Sent, PayloadBytes),
            [receive answer -> ok end || _ <- lists:seq(1, Subscribers)],
            strides(Sent + ?STRIDE, PayloadBytes, Subscribers, End);
        false ->
            Sent
    end.

stride(Sent, PayloadBytes) ->
    Sequence = Sent + 1,
    send(pg:get_members(load), <<Sequence:64, 0:(PayloadBytes - 8)/unit:8>>),
    Sequence rem ?STRIDE =:= 0 orelse stride(Sequence, PayloadBytes).

send([], _) ->
    ok;
send([Member | Members], Payload) ->
    Member ! Payload,
    send(Members, Payload).

read(Publisher, Count) ->
    receive
        <<Sequence:64, _/binary>> ->
            Sequence rem ?STRIDE =:= 0 andalso (Publisher ! answer),
            read(Publisher, Count + 1);
        count ->
            Publisher ! {count, Count}
    end.

count() ->
    receive
        answer -> count();
        {count, Count} -> Count
    end.

%% Joins groups one at a time.
join(Joins, PauseMs) ->
    start(),
    true = net_kernel:connect_node('peer@127.0.0.1'),
    ok = global:sync(),
    ask("ready"),
    Join = fun(Number) ->
        timer:sleep(PauseMs),
        Started = clock(),
        ok = pg:join({topic, Number}, self()),
        Started
    end,
    finish(Joins, 0, lists:map(Join, lists:seq(1, Joins)), []).

%% Notes when each join of the other node becomes visible.
watch_joins(Joins) ->
    start(),
    {Monitor, _} = pg:monitor_scope(),
    io:put_chars("ready\n"),
    Ended = [receive {Monitor, join, _, _} -> clock() end || _ <- lists:seq(1, Joins)],
    io:get_line(""),
    finish(0, Joins, [], Ended).

start() ->
    {ok, _} = pg:start_link(),
    io:put_chars("listening\n").

finish(Published, Delivered, Started, Ended) ->
    Format = "{\"published\":~w,\"delivered\":~w,\"started\":~w,\"ended\":~w}",
    ask(io_lib:format(Format, [Published, Delivered, Started, Ended])),
    halt().

ask(Line) ->
    io:put_chars([Line, $\n]),
    io:get_line("").

%% Erlang's monotonic time has another origin on each node.
clock() ->
    os:system_time(nanosecond).

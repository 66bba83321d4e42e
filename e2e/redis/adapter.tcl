# Adapts Redis's test runner to a server that is not redis-server. `suite` has the runner load this file.
#
# - Commands that only choose an encoding or reload the data succeed without being sent, so that the tests around them run.
# - Assertions about reference counts and per-command statistics are ignored.
# - The tests in excluded.txt are skipped, each with its reason.
# - A reply that does not come fails its test, and a failed test leaves no connection behind for the next one.

namespace eval undb {
    variable reply_timeout_ms 20000
    # Settings that choose an encoding, with the defaults of redis-server.
    variable encodings {
        hash-max-listpack-entries 128 hash-max-listpack-value 64 hash-max-ziplist-entries 128 hash-max-ziplist-value 64
        zset-max-listpack-entries 128 zset-max-listpack-value 64 zset-max-ziplist-entries 128 zset-max-ziplist-value 64
        list-max-listpack-size -2 list-max-ziplist-size -2 list-compress-depth 0 set-max-intset-entries 512
        stream-node-max-entries 100 hll-sparse-max-bytes 3000
    }
    variable ignored_debug {reload loadaof quicklist-packed-threshold set-active-expire set-disable-deny-scripts}
    # Pairs of a pattern and a reason.
    variable excluded {}
    variable wait_state
    # The connection that sent the last command, unless it has read the reply.
    variable unanswered {}
}

proc undb::read_excluded {path} {
    variable excluded
    set file [open $path]
    foreach line [split [read $file] \n] {
        if {[string match "# *" $line]} {
            set reason [string range $line 2 end]
        } elseif {$line ne ""} {
            lappend excluded $line $reason
        }
    }
    close $file
}
undb::read_excluded $::env(UNDB_SUITE_DIR)/excluded.txt

rename r undb::send
proc r {args} {
    lassign [string tolower [lrange $args 0 2]] command subcommand name
    if {$command eq "config" && [dict exists $undb::encodings $name]} {
        if {$subcommand eq "get"} { return [list $name [dict get $undb::encodings $name]] }
        dict set undb::encodings $name [lindex $args 3]
        return OK
    }
    if {$command eq "debug" && $subcommand in $undb::ignored_debug} { return OK }
    if {$command eq "bgrewriteaof" || ($command eq "config" && $subcommand eq "resetstat")} { return OK }
    # Between tests these commands only prepare redis-server, and an error would end the whole file.
    if {$::cur_test eq "" && $command in {config function debug}} { return OK }
    undb::send {*}$args
}

proc assert_refcount {count key} {}

foreach statistic {cmdrstat errorrstat} {
    proc $statistic {name client} { return undb::ignored }
}
rename s undb::info_field
proc s {args} {
    if {[lindex $args end] eq "total_error_replies"} { return undb::ignored }
    undb::info_field {*}$args
}
foreach assertion {assert_equal assert_match} {
    rename $assertion undb::$assertion
    proc $assertion {args} "if {{undb::ignored} ni \$args} { tailcall undb::$assertion {*}\$args }"
}

rename ::redis::redis_read_reply ::redis::read_reply_without_timeout
proc ::redis::redis_read_reply {id fd} {
    if {[chan pending input $fd] == 0} {
        set timer [after $undb::reply_timeout_ms {set undb::wait_state late}]
        fileevent $fd readable {set undb::wait_state readable}
        vwait undb::wait_state
        fileevent $fd readable {}
        after cancel $timer
        if {$undb::wait_state eq "late"} { error "assertion:no reply within $undb::reply_timeout_ms ms" }
    }
    read_reply_without_timeout $id $fd
}

# Some tests send these commands without waiting, and assume that they run before another connection's next command.
rename ::redis::__dispatch__ ::redis::dispatch_at_once
proc ::redis::__dispatch__ {id method args} {
    if {$undb::unanswered ni [list {} $id]} { after 200 }
    set undb::unanswered [expr {$::redis::deferred($id) && [regexp -nocase {^(brpoplpush|xreadgroup|p?unsubscribe)$} $method] ? $id : {}}]
    tailcall ::redis::dispatch_at_once $id $method {*}$args
}

rename test undb::test
proc test {name args} {
    foreach {pattern reason} $undb::excluded {
        if {[string match $pattern $name]} {
            send_data_packet $::test_server_fd skip "$name: Excluded: $reason"
            return
        }
    }
    set failed_before $::num_failed
    set last_connection $::redis::id
    uplevel 1 [list undb::test $name {*}$args]
    if {$::num_failed == $failed_before || [llength $::servers] == 0} { return }
    # A connection may still be blocked, subscribed or inside MULTI.
    reconnect
    foreach id [array names ::redis::fd] {
        set connection ::redis::redisHandle$id
        if {$id > $last_connection && $connection ne [srv client]} { $connection close }
    }
}

# The runner always chooses the same port for itself, so two runs at once would collide.
proc find_available_port {start count} {
    set listener [socket -server {} -myaddr 127.0.0.1 0]
    set port [lindex [fconfigure $listener -sockname] 2]
    close $listener
    return $port
}

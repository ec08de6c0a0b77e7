"""Runs a real PostgreSQL server as a host. Begin with `bridge`, which explains the lock-step.

host              the public class, and the prepared data that all its runs start from
installation      where PostgreSQL's programs are, and as whom they run
server            a private server, which never outlives this process
catalog           the roles, and the functions that follow the simulation
sql_rewriting     the few keywords that must be rewritten, because they are no functions
wire              the messages of PostgreSQL's protocol
backend           one real connection, and what it still has to answer
monitor           who waits for a lock, and whether something was committed
session           one simulated connection, and its prepared statements
timeout_settings  PostgreSQL's timeouts, in simulated time
story             the lines of the story
values            parameters and rows as Python values
"""

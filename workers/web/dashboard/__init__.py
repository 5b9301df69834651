"""The cluster at a glance: a live page in the browser, for whoever may open the control socket.

`swarmctl ui` asks for a link by the Engine API's socket. It works once, and makes the browser that
opens it a known one. The page is served on a port of loopback alone, which never serves the API.

    pages.py     opens that port, and makes links to it
    links.py     links and the browsers that opened them
    app.py       the application: who may ask, and what is answered
    feed.py      follows the managers, and tells every open page what changed
    picture.py   what the page shows of a node, a service, and of what is wrong (pure)
    details.py   … of one service or node: its tasks, its journal, why one waits; and its logs
    actions.py   what can be done there, each by the same calls as swarmctl's
    page.html, page.css, and the scripts
                 the page; no other host is asked for anything. page.js keeps what the feed tells,
                 tiles.js draws services and nodes, details.js one of them close up, actions.js asks
                 before anything is done, words.js has what all of them use

All text of users reaches the page as text: it is never put together as HTML.
"""

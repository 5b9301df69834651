"""Operations that clients call on this node through the leader."""

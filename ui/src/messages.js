// The English texts of the API by which the UI has to decide, because no typed field says the
// same. A test checks that the program still has each. Add one only if there is no other way.

export const MESSAGES = {
  /** The `Error` of a datacenter that does not answer. Its other errors mean that nobody knows. */
  noServerAnswers: 'no server answers',
  /** In the error of a datacenter whose mesh is off. */
  meshIsOff: 'Connect must be enabled',
  /** In the error of a transaction whose check-and-set has failed. */
  staleIndex: 'index is stale',
  /** The reason of a change that an undo has made, alone or with the index that it restores. */
  undo: 'undo',
  undoToIndex: 'undo to index ',
};
